// Qwen3 with experts. Its tensors have the usual names and orders.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void Qwen3MoeKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "qwen3moe";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  WriteQwenExperts(config, keys);
  RefuseSlidingWindows(config);
}

}  // namespace

extern const HubFamily kQwen3MoeFolder = {
    {"qwen3_moe"}, R"({"rms_norm_eps": 1e-6, "norm_topk_prob": false})", Qwen3MoeKeys};

}  // namespace kvasir
