#include "model/gpu/attention_pieces.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

struct RowTile {
  uint32_t row;
  uint32_t rows;
  uint32_t chunk;
  uint32_t chunks;
  uint32_t units;

  // `share` counts rows times chunks. Rounding up leaves at most one short piece for each tile.
  uint32_t PieceChunks(uint64_t share) const {
    return static_cast<uint32_t>(std::min<uint64_t>(chunks, (share + rows - 1) / rows));
  }
  uint32_t StatesARow(uint64_t share) const { return 1 + chunks - PieceChunks(share); }
};

template <typename Visit>
void ForEachTile(const Batch& batch, uint32_t window, uint32_t max_rows, Visit visit) {
  uint32_t row = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
    for (uint32_t position = sequence.start; position < end;) {
      const uint32_t first = gpu::FirstSeen(position, window);
      const uint32_t chunk = first / kChunkTokens;
      uint32_t rows = std::min({max_rows, end - position, kUnitTokens - position % kUnitTokens});
      while (gpu::FirstSeen(position + rows - 1, window) / kChunkTokens != chunk) --rows;
      visit(RowTile{row, rows, chunk, position / kChunkTokens - chunk + 1,
                    position / kUnitTokens - first / kUnitTokens + 1});
      row += rows;
      position += rows;
    }
  }
}

}  // namespace

uint64_t CutIntoPieces(const Batch& batch, const PieceLimits& limits,
                       std::span<gpu::RowStates> rows, std::span<gpu::AttendPiece> pieces) {
  KV_CHECK_LE(rows.size(), limits.max_states);
  uint32_t tile_rows = limits.tile_rows;
  const auto sum_over_rows = [&](auto count) {
    uint64_t sum = 0;
    ForEachTile(batch, limits.window, tile_rows,
                [&](const RowTile& tile) { sum += uint64_t{tile.rows} * count(tile); });
    return sum;
  };
  const uint64_t work = sum_over_rows([](const RowTile& tile) { return tile.chunks; });
  uint64_t share = (work + limits.shares - 1) / limits.shares;
  while (sum_over_rows([&](const RowTile& tile) { return tile.StatesARow(share); }) >
         limits.max_states) {
    if (tile_rows > 1) {
      tile_rows /= 2;
    } else {
      share += share / 8 + 1;
    }
  }

  std::fill(pieces.begin(), pieces.end(), gpu::AttendPiece{});
  size_t count = 0;
  uint32_t state = 0;
  uint64_t units = 0;
  ForEachTile(batch, limits.window, tile_rows, [&](const RowTile& tile) {
    for (uint32_t i = 0; i < tile.rows; ++i) {
      rows[tile.row + i] = {state + i, tile.StatesARow(share), tile.rows};
    }
    for (uint32_t done = 0; done < tile.chunks; done += tile.PieceChunks(share)) {
      const uint32_t chunks = std::min(tile.PieceChunks(share), tile.chunks - done);
      const bool joins = done == 0;
      pieces[count++] = {tile.row, tile.rows, tile.chunk + done, chunks, state, joins ? 1u : 0u};
      state += tile.rows * (joins ? 1 : chunks);
    }
    units += tile.units;
  });
  return units;
}

}  // namespace kvasir
