#include "model/layers/key_index.h"

namespace kvasir {

Status KeyIndex::Check(uint32_t /*context_length*/) const {
  if (dim == 0 || dim % kStateStep != 0 || dim > kMaxHeadDim) {
    return InvalidArgument("an index key of {} is not a multiple of {} up to {}", dim, kStateStep,
                           kMaxHeadDim);
  }
  if (head_count <= kMaxWidth / dim) return OkStatus();
  return InvalidArgument("{} index heads of {} are wider than {}", head_count, dim, kMaxWidth);
}

void KeyIndex::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Matrix(kK, dim, d_model);
  list.Matrix(kQ, q_width(), d_model);
  list.Vector(kKNorm, dim);
  list.Vector(kQNorm, dim);
}

PartCost KeyIndex::Cost(uint32_t d_model) const {
  return {.matrix_macs = uint64_t{q_width() + dim} * d_model,
          .keeping_macs = uint64_t{dim} * d_model,
          .macs_per_seen = q_width() / kGroupTokens};
}

std::vector<ModelSetting> KeyIndex::Settings() const {
  return {{"index_head_count", head_count}, {"index_dim", dim}};
}

std::vector<Phrase> KeyIndex::Describe() const {
  return {{"index", fmt::format("{} heads of {}", head_count, dim)}};
}

}  // namespace kvasir
