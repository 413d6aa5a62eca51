// The choice of sparse attention (model/layers/key_index.h) in the reference forward pass.
// Thread: pure functions.
#ifndef KVASIR_MODEL_REFERENCE_KEY_INDEX_H_
#define KVASIR_MODEL_REFERENCE_KEY_INDEX_H_

#include <cstdint>
#include <vector>

#include "model/reference/recurrent.h"

namespace kvasir {

// Each row becomes the mean of its group.
ReferenceRows ReferenceGroupMeans(const ReferenceRows& keys);

// [tokens][groups] Whether a token leaves out a group. Queries and keys are normalized and turned; a
// group's key is that of its first token.
std::vector<std::vector<bool>> ReferenceLeftOut(const ReferenceRows& queries,
                                                const ReferenceRows& keys, uint32_t chosen_groups);

}  // namespace kvasir

#endif  // KVASIR_MODEL_REFERENCE_KEY_INDEX_H_
