// Phi-3, Phi-3.5 and Phi-4. GGUF keeps their fused matrices as they are.
#include "hub/family.h"

namespace kvasir {
namespace {

void Phi3Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "phi3";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  keys.Uint("rope.scaling.original_context_length",
            RopeOf(config).Size("original_max_position_embeddings"));
  keys.Uint("attention.sliding_window", config.Count("sliding_window", 0));
}

void Phi3Tensors(const HubConfig&, TensorTable& table) {
  table.Layers("self_attn.qkv_proj", "attn_qkv");
  table.Layers("mlp.gate_up_proj", "ffn_up");
}

}  // namespace

extern const HubFamily kPhi3Folder = {{"phi3"},
                                      R"({"rms_norm_eps": 1e-5, "max_position_embeddings": 4096,
        "original_max_position_embeddings": 4096})",
                                      Phi3Keys,
                                      Phi3Tensors};

}  // namespace kvasir
