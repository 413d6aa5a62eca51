// Sparse attention: a query sees only some groups of four tokens, which it chooses by their index keys.
//
// An index key is [dim] f16 values, with dim a multiple of 16. The chosen groups are copied side by
// side, a chunk at a time, and attention.h computes them like a short sequence. Masks would not save
// the arithmetic, because one vector holds a channel of 16 keys.
//
// Numerics: a score depends on its queries and its key only, on every instruction set. Copies keep
// the stored bits, except that int4 keys become f16: their scales belong to whole units.
// Thread: pure functions.
#ifndef KVASIR_KERNELS_ATTENTION_SPARSE_H_
#define KVASIR_KERNELS_ATTENTION_SPARSE_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/attention/attention.h"

namespace kvasir {

void WriteIndexKey(std::span<const float> key, std::byte* to);

// scores[i] = sum over the heads of max(query . keys[i], 0). `queries` is [heads][dim].
void ScoreGroups(std::span<const float> queries, uint32_t dim,
                 std::span<const std::byte* const> keys, float* scores);

// Fills `chosen` with the numbers of the groups with the largest scores, in ascending order. Among
// equal scores the lower number wins. O(scores). REQUIRES: 0 < chosen.size() <= scores.size(); no
// score is negative.
void ChooseGroups(std::span<const float> scores, std::span<uint32_t> chosen);

// The size of ChosenGroups::scratch.
size_t GatherScratchBytes(uint32_t head_dim);

// AttendChunk for a tile with chosen groups.
uint32_t AttendChosenChunk(const AttentionTile& tile, uint32_t chunk, const AttentionState& state);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ATTENTION_SPARSE_H_
