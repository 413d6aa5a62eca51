// Cuts the attention of a step into pieces of about equal work, which the GPU's blocks compute.
//
// Neighbouring rows of a sequence form a tile, whose KV is read once. A tile with more than a fair share of
// the step's work is cut between its chunks. This costs memory: every chunk behind the first piece leaves a
// state of its own (gpu::AttendPiece). If the states do not fit, tiles get fewer rows. If single rows do not
// fit either, pieces get longer. No such choice changes a bit of the result.
#ifndef KVASIR_MODEL_GPU_ATTENTION_PIECES_H_
#define KVASIR_MODEL_GPU_ATTENTION_PIECES_H_

#include <cstdint>
#include <span>

#include "gpu/kernel_list.h"
#include "model/batch.h"

namespace kvasir {

struct PieceLimits {
  uint32_t window = 0;      // 0: a row sees all tokens before it.
  uint32_t tile_rows = 1;   // The most rows of a tile.
  uint32_t shares = 1;      // The pieces that the GPU computes at once.
  uint32_t max_states = 0;  // At least one for each row.
};

// Fills `rows` and `pieces`, and returns the units of KV that the pieces read for one head. Allocates nothing.
// REQUIRES: `rows` has an entry for each row of the batch, and `pieces` has `shares` entries more.
uint64_t CutIntoPieces(const Batch& batch, const PieceLimits& limits,
                       std::span<gpu::RowStates> rows, std::span<gpu::AttendPiece> pieces);

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_PIECES_H_
