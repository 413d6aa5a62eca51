#include "model/layers/state_shape.h"

namespace kvasir {

Status CheckHeads(const StateHeads& heads) {
  const auto [count, dim, key_count, key_dim] = heads;
  if (count == 0 || key_count == 0 || count % key_count != 0) {
    return InvalidArgument("{} recurrent heads are not a multiple of {} heads of keys", count,
                           key_count);
  }
  for (const uint32_t side : {dim, key_dim}) {
    if (side == 0 || side % kStateStep != 0 || side > kMaxStateKeyDim) {
      return InvalidArgument("a state of {} by {}: both must be multiples of {} up to {}", key_dim,
                             dim, kStateStep, kMaxStateKeyDim);
    }
  }
  if (uint64_t{count} * dim + uint64_t{2} * key_count * key_dim > kMaxWidth) {
    return InvalidArgument("{} recurrent heads of {} with their keys and queries are wider than {}",
                           count, dim, kMaxWidth);
  }
  return CheckWidth("width of all recurrent heads", heads.width());
}

Status CheckTaps(uint32_t taps) {
  if (taps >= 2 && taps <= kMaxTaps) return OkStatus();
  return InvalidArgument("a convolution over {} tokens is not within 2 to {}", taps, kMaxTaps);
}

}  // namespace kvasir
