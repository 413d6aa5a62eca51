#include "model/gpu/attention_pieces.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <numeric>
#include <utility>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

struct CutSequence {
  uint32_t start, rows;
  uint32_t shared =
      0;  // So many of its first tokens lie in the same blocks as those of all others.
};

struct CutStep {
  CutStep(const AttentionPieces::Options& options, const std::vector<CutSequence>& sequences)
      : cut(options) {
    std::vector<AttendedRun> runs;
    tables.reserve(sequences.size());
    for (const auto& [start, rows, shared] : sequences) {
      const auto table = static_cast<uint32_t>(tables.size()),
                 row = static_cast<uint32_t>(positions.size());
      std::vector<BlockId>& blocks = tables.emplace_back();
      for (uint32_t i = 0; i * 16 < start + rows; ++i) {
        blocks.push_back(BlockId{i < shared / 16 ? i : i + (table + 1) * 10'000});
      }
      runs.push_back({row, row, start, rows, table, blocks});
      for (uint32_t i = 0; i < rows; ++i) positions.push_back(start + i);
      table_of_row.resize(positions.size(), table);
    }
    cut.Cut(runs, 0);
  }

  std::span<const gpu::TileMember> MembersOf(const gpu::AttendPiece& piece) const {
    return cut.members().subspan(piece.members.first * sizeof(uint32_t) / sizeof(gpu::TileMember),
                                 piece.members.count);
  }
  static uint32_t ChunksOf(const gpu::AttendPiece& piece) {
    return gpu::DivideUp(piece.end, kChunkTokens) - piece.begin / kChunkTokens;
  }
  uint32_t MostChunks(TileKind kind) const {
    return ChunksOf(*std::ranges::max_element(cut.pieces(kind), {}, ChunksOf));
  }

  AttentionPieces cut;
  std::vector<std::vector<BlockId>> tables;
  std::vector<uint32_t> positions, table_of_row;
};

// Llama 3.1 8B on 132 multiprocessors.
constexpr AttentionPieces::Options kLlamaPieces = {.max_rows = 512,
                                                   .max_states = 512 + 8192,
                                                   .many_rows = 4,
                                                   .tile_rows = {1, 16},
                                                   .shares = {66, 33}};

TEST(GpuAttentionPieces, NoPieceOfADecodingStepExceedsItsShare) {
  for (const uint32_t chunks : {128u, 512u}) {
    for (uint32_t count = 1; count <= 16; ++count) {
      const CutStep step(kLlamaPieces, {count, {chunks * kChunkTokens - 1, 1}});
      EXPECT_LE(step.MostChunks(kFewRows), gpu::DivideUp(count * chunks, 66)) << count << " rows";
    }
  }
}

TEST(GpuAttentionPieces, ALongRowBesideAPromptIsCut) {
  const CutStep step(kLlamaPieces, {{0, 511}, {131071, 1}});
  EXPECT_EQ(step.MostChunks(kFewRows), 8u);  // 512 chunks are 66 shares of 7.8.
  EXPECT_EQ(step.cut.pieces(kManyRows).size(), 32u);
}

TEST(GpuAttentionPieces, SixteenStreamsReadACommonPrefixOnce) {
  const CutStep step(kLlamaPieces, {16, {8 * kChunkTokens + 40, 1, 8 * kChunkTokens + 16}});
  uint32_t chunks = 0;
  for (const TileKind kind : kTileKinds) {
    for (const gpu::AttendPiece& piece : step.cut.pieces(kind)) chunks += CutStep::ChunksOf(piece);
  }
  EXPECT_EQ(chunks, 8u + 16u);
}

// For each state, the rows and chunks that the pieces merge into it, as the kernels do.
using MergedChunks = std::map<uint32_t, std::vector<std::pair<uint32_t, uint32_t>>>;

void MergeChunks(const CutStep& step, const gpu::AttendPiece& piece, MergedChunks& states) {
  for (const gpu::TileMember& member : step.MembersOf(piece)) {
    ASSERT_EQ(member.position, step.positions[member.row]);
    const uint32_t first =
        gpu::FirstSeen(member.position, step.cut.options().window) / kChunkTokens;
    for (uint32_t i = 0; i < CutStep::ChunksOf(piece); ++i) {
      const uint32_t chunk = piece.begin / kChunkTokens + i;
      if (chunk < first || chunk > member.position / kChunkTokens) continue;
      const uint32_t last_block = std::min(member.position, (chunk + 1) * kChunkTokens - 1) / 16;
      ASSERT_EQ(step.tables[piece.table][last_block],
                step.tables[step.table_of_row[member.row]][last_block]);
      states[member.first_state + piece.state + (piece.merges != 0 ? 0 : i)].emplace_back(
          member.row, chunk);
    }
  }
}

TEST(GpuAttentionPieces, EveryRowJoinsTheChunksThatItSeesInTheirOrder) {
  Rng rng(1);
  const auto below = [&](uint32_t end) { return static_cast<uint32_t>(rng.Below(end)); };
  for (int round = 0; round < 500; ++round) {
    SCOPED_TRACE(round);
    const AttentionPieces::Options options = {.window = below(2) * below(900),
                                              .max_rows = 120,
                                              .max_states = 120 + below(600),
                                              .many_rows = 2 + below(8),
                                              .tile_rows = {1 + below(4), 1 + below(32)},
                                              .shares = {1 + below(200), 1 + below(50)}};
    std::vector<CutSequence> sequences(1 + below(6));
    for (CutSequence& sequence : sequences) {
      sequence = {below(4000), 1 + below(2) * below(20)};
      sequence.shared = sequence.start - below(2) * below(sequence.start + 1);
    }
    const CutStep step(options, sequences);
    MergedChunks states;
    for (const TileKind kind : kTileKinds) {
      ASSERT_LE(step.cut.pieces(kind).size(),
                step.cut.MostPieces(kind, static_cast<uint32_t>(step.positions.size())));
      for (const gpu::AttendPiece& piece : step.cut.pieces(kind)) {
        ASSERT_LE(piece.members.count, options.tile_rows[kind]);
        ASSERT_NO_FATAL_FAILURE(MergeChunks(step, piece, states));
      }
    }
    for (uint32_t row = 0; row < step.positions.size(); ++row) {
      const gpu::InputList own = step.cut.states()[row];
      ASSERT_LE(own.first + own.count, options.max_states);
      const uint32_t first = gpu::FirstSeen(step.positions[row], options.window) / kChunkTokens;
      uint32_t next = first;
      for (uint32_t state = own.first; state < own.first + own.count; ++state) {
        ASSERT_TRUE(next == first || states[state].size() <= 1);
        for (const auto& each : states[state]) ASSERT_EQ(each, std::pair(row, next++));
      }
      ASSERT_EQ(next, step.positions[row] / kChunkTokens + 1);
    }
  }
}

}  // namespace
}  // namespace kvasir
