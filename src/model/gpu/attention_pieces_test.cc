#include "model/gpu/attention_pieces.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <utility>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

// A step of sequences, each given by its first position and its number of rows.
struct CutStep {
  CutStep(const PieceLimits& limits, const std::vector<std::pair<uint32_t, uint32_t>>& sequences) {
    static const std::vector<TokenId> tokens(512);
    Batch batch;
    for (const auto& [start, count] : sequences) {
      batch.sequences.push_back({std::span(tokens).first(count), start, 0, {}});
      for (uint32_t i = 0; i < count; ++i) positions.push_back(start + i);
    }
    rows.resize(positions.size());
    pieces.resize(positions.size() + limits.shares);
    CutIntoPieces(batch, limits, rows, pieces);
  }

  // In rows times chunks.
  uint32_t LargestPiece() const {
    uint32_t largest = 0;
    for (const gpu::AttendPiece& piece : pieces)
      largest = std::max(largest, piece.rows * piece.chunks);
    return largest;
  }

  std::vector<uint32_t> positions;
  std::vector<gpu::RowStates> rows;
  std::vector<gpu::AttendPiece> pieces;
};

// Llama 3.1 8B with a context of 128k, on 132 multiprocessors.
constexpr PieceLimits kLlamaPieces = {.tile_rows = 4, .shares = 66, .max_states = 512 + 17 * 512};

TEST(GpuAttentionPieces, NoPieceOfADecodingStepExceedsItsShare) {
  for (const uint32_t chunks : {128u, 512u}) {
    for (uint32_t count = 1; count <= 66; ++count) {
      const CutStep step(kLlamaPieces, {count, {chunks * kChunkTokens - 1, 1}});
      EXPECT_EQ(step.LargestPiece(), gpu::DivideUp(count * chunks, 66)) << count << " rows";
    }
  }
}

TEST(GpuAttentionPieces, ALongRowBesideAPromptIsCut) {
  const CutStep step(kLlamaPieces, {{0, 511}, {131071, 1}});
  EXPECT_EQ(step.LargestPiece(), 20u);  // 256 + 2 * 255 + 512 chunks are 66 shares of 19.4.
  EXPECT_EQ(step.pieces[0].rows, 4u);
}

TEST(GpuAttentionPieces, EveryRowJoinsTheChunksThatItSeesInTheirOrder) {
  Rng rng(1);
  const auto below = [&](uint32_t end) { return static_cast<uint32_t>(rng.Below(end)); };
  for (int round = 0; round < 500; ++round) {
    const PieceLimits limits = {below(2) * below(900), 1 + below(16), 1 + below(200),
                                90 + below(300)};
    const CutStep step(
        limits, {{below(4000), 1 + below(30)}, {below(300), below(30)}, {below(9000), below(30)}});
    std::map<uint32_t, std::vector<std::pair<uint32_t, uint32_t>>>
        states;  // Their rows and chunks.
    for (const gpu::AttendPiece& piece : step.pieces) {
      ASSERT_LE(piece.rows, limits.tile_rows);
      for (uint32_t r = 0; r < piece.rows; ++r) {
        ASSERT_EQ(step.positions[piece.row + r] / kUnitTokens,
                  step.positions[piece.row] / kUnitTokens);
        for (uint32_t i = 0; i < piece.chunks; ++i) {
          const uint32_t state = piece.state + (piece.joins != 0 ? 0 : i * piece.rows) + r;
          states[state].emplace_back(piece.row + r, piece.chunk + i);
        }
      }
    }
    ASSERT_LT(states.rbegin()->first, limits.max_states);
    for (uint32_t r = 0; r < step.rows.size(); ++r) {
      uint32_t next = gpu::FirstSeen(step.positions[r], limits.window) / kChunkTokens;
      for (uint32_t i = 0; i < step.rows[r].count; ++i) {
        const auto& joined = states[step.rows[r].first + i * step.rows[r].stride];
        ASSERT_TRUE(i == 0 || joined.size() == 1);
        for (const auto& each : joined) ASSERT_EQ(each, std::pair(r, next++)) << "round " << round;
      }
      ASSERT_EQ(next, step.positions[r] / kChunkTokens + 1) << "round " << round;
    }
  }
}

}  // namespace
}  // namespace kvasir
