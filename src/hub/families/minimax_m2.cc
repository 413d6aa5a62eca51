// MiniMax M2.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void MiniMaxM2Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "minimax-m2";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  WriteSigmoidExperts(config, keys);
  if (!RopeOf(config).Has("partial_rotary_factor")) {
    keys.Uint("rope.dimension_count", config.Size("rotary_dim", HeadDimOf(config)));
  }
}

void MiniMaxM2Tensors(const HubConfig&, TensorTable& table) {
  MapSparseBlocks(table);
  table.Layers("block_sparse_moe.e_score_correction_bias", "exp_probs_b.bias");
}

}  // namespace

extern const HubFamily kMiniMaxM2Folder = {
    {"minimax_m2"},
    R"({"rms_norm_eps": 1e-6, "head_dim": 128, "rope_theta": 5e6})",
    MiniMaxM2Keys,
    MiniMaxM2Tensors};

}  // namespace kvasir
