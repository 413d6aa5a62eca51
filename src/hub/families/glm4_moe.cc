// GLM-4.5 and later with experts, except GLM-4.7 Flash (deepseek.cc).
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void Glm4MoeKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "glm4moe";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  WriteSigmoidExperts(config, keys);
}

void Glm4MoeTensors(const HubConfig&, TensorTable& table) {
  table.Layers("post_attention_layernorm", "post_attention_norm");
}

}  // namespace

extern const HubFamily kGlm4MoeFolder = {
    {"glm4_moe"},
    R"({"rms_norm_eps": 1e-5, "partial_rotary_factor": 0.5, "first_k_dense_replace": 1,
        "n_shared_experts": 1})",
    Glm4MoeKeys,
    Glm4MoeTensors};

}  // namespace kvasir
