#include "model/gpu/attention_pieces.h"

#include <algorithm>

#include "base/check.h"
#include "model/image_rows.h"

namespace kvasir {
namespace {

using gpu::DivideUp;

constexpr uint32_t kUnlimited = UINT32_MAX / 2;  // As a share, or as a position.
// A shared prefix must be this part of a row's chunks, since each later one then needs a state.
constexpr uint32_t kLeastSharedPart = 8;

}  // namespace

uint32_t AttentionPieces::Tile::chunks() const {
  return DivideUp(end, kChunkTokens) - begin / kChunkTokens;
}

uint32_t AttentionPieces::Tile::PieceChunks(uint32_t share) const {
  return DivideUp(chunks(), DivideUp(chunks(), share));
}

uint32_t AttentionPieces::Tile::StatesOfARow(uint32_t share) const {
  return is_first ? 1 + chunks() - PieceChunks(share) : chunks();
}

AttentionPieces::AttentionPieces(const Options& options) : options_(options) {
  KV_CHECK_GE(options.max_states, options.max_rows);
  tiles_.reserve(most_members());
  members_.reserve(most_members());
  results_.reserve(most_members());
  states_.reserve(options.max_rows);
  for (const TileKind kind : kTileKinds) pieces_[kind].reserve(MostPieces(kind, options.max_rows));
}

// A row is in at most one tile of each kind. Only the last piece of a tile is not a whole share.
uint32_t AttentionPieces::MostPieces(TileKind kind, uint32_t rows) const {
  if (kind == kFewRows) return rows + options_.shares[kind];
  if (rows < options_.many_rows) return 0;
  return std::min(rows, rows / options_.many_rows + rows / options_.tile_rows[kind]) +
         options_.shares[kind];
}

void AttentionPieces::Cut(std::span<const AttendedRun> runs, uint32_t members_word) {
  MakeTiles(runs, /*shares_prefixes=*/options_.window == 0);
  if (StateCount({kUnlimited, kUnlimited}) > options_.max_states)
    MakeTiles(runs, /*shares_prefixes=*/false);
  MakePieces(ChooseShares(), members_word);
}

// The chunks that `b` may read together with `a`, up to `most`.
uint32_t AttentionPieces::CommonChunks(const AttendedRun& a, const AttendedRun& b,
                                       uint32_t most) const {
  if (b.count >= options_.many_rows) return 0;  // It has large tiles by itself.
  const uint32_t chunk_blocks = kChunkTokens / options_.block_tokens;
  const auto own = b.blocks.first(size_t{std::min(most, b.position / kChunkTokens)} * chunk_blocks);
  const auto equal = static_cast<uint32_t>(std::ranges::mismatch(own, a.blocks).in1 - own.begin());
  return equal / chunk_blocks;
}

void AttentionPieces::MakeTiles(std::span<const AttendedRun> runs, bool shares_prefixes) {
  tiles_.clear();
  members_.clear();
  results_.clear();
  while (!runs.empty()) {
    // A group grows as long as that saves reads.
    size_t size = 1;
    uint32_t rows = runs[0].count, longest = runs[0].position;
    uint32_t chunks = shares_prefixes ? CommonChunks(runs[0], runs[0], kUnlimited) : 0;
    for (; chunks > 0 && size < runs.size(); rows += runs[size++].count) {
      const uint32_t fewer = CommonChunks(runs[0], runs[size], chunks);
      longest = std::max(longest, runs[size].position);
      if (size * fewer <= (size - 1) * chunks || fewer * kLeastSharedPart < longest / kChunkTokens)
        break;
      chunks = fewer;
    }
    const uint32_t shared = size > 1 && rows >= options_.many_rows ? chunks * kChunkTokens : 0;
    if (shared > 0) AddTiles(runs.first(size), 0, shared);
    for (const AttendedRun& run : runs.first(size)) AddTiles({&run, 1}, shared, kUnlimited);
    runs = runs.subspan(size);
  }
}

// Tiles for what the rows of `runs` see of the positions [begin, end).
void AttentionPieces::AddTiles(std::span<const AttendedRun> runs, uint32_t begin, uint32_t end) {
  const auto first = static_cast<uint32_t>(members_.size());
  for (const AttendedRun& run : runs) {
    for (uint32_t i = 0; i < run.count; ++i) {
      const uint32_t position = run.position + i;
      const BatchImage* const image = ImageAt(run.images, position);
      members_.push_back(
          {run.row + i, position, image == nullptr ? position + 1 : image->end(), 0});
      results_.push_back(run.result + i);
    }
  }
  const auto last = static_cast<uint32_t>(members_.size());
  const TileKind kind = last - first >= options_.many_rows ? kManyRows : kFewRows;
  for (uint32_t member = first; member < last; member += options_.tile_rows[kind]) {
    const uint32_t count = std::min(options_.tile_rows[kind], last - member);
    tiles_.push_back({kind, member, count, runs[0].table,
                      std::max(begin, gpu::FirstSeen(members_[member].position, options_.window)),
                      std::min(end, members_[member + count - 1].end), begin == 0});
  }
}

uint64_t AttentionPieces::StateCount(Shares shares) const {
  uint64_t count = 0;
  for (const Tile& tile : tiles_)
    count += uint64_t{tile.members} * tile.StatesOfARow(shares[tile.kind]);
  return count;
}

AttentionPieces::Shares AttentionPieces::ChooseShares() const {
  Shares shares = {};
  for (const Tile& tile : tiles_) shares[tile.kind] += tile.chunks();
  for (const TileKind kind : kTileKinds)
    shares[kind] = std::max(DivideUp(shares[kind], options_.shares[kind]), 1u);
  // Pieces of many rows need the most states, so they grow first.
  const auto fits = [&](Shares tried) { return StateCount(tried) <= options_.max_states; };
  while (!fits({shares[kFewRows], kUnlimited})) shares[kFewRows] += shares[kFewRows] / 4 + 1;
  while (!fits(shares)) shares[kManyRows] += shares[kManyRows] / 4 + 1;
  return shares;
}

void AttentionPieces::MakePieces(Shares shares, uint32_t members_word) {
  states_.assign(results_.empty() ? 0 : *std::ranges::max_element(results_) + 1, {});
  for (const Tile& tile : tiles_) {
    for (uint32_t i = tile.first_member; i < tile.first_member + tile.members; ++i) {
      members_[i].first_state = states_[results_[i]].count;
      states_[results_[i]].count += tile.StatesOfARow(shares[tile.kind]);
    }
  }
  for (size_t i = 1; i < states_.size(); ++i)
    states_[i].first = states_[i - 1].first + states_[i - 1].count;
  for (size_t i = 0; i < members_.size(); ++i)
    members_[i].first_state += states_[results_[i]].first;

  for (std::vector<gpu::AttendPiece>& pieces : pieces_) pieces.clear();
  // Later rows of a prompt see more, and the longest pieces should start first.
  for (auto tile = tiles_.rbegin(); tile != tiles_.rend(); ++tile) {
    constexpr uint32_t kMemberWords = sizeof(gpu::TileMember) / sizeof(uint32_t);
    const uint32_t chunks = tile->PieceChunks(shares[tile->kind]);
    gpu::AttendPiece piece = {{members_word + tile->first_member * kMemberWords, tile->members},
                              tile->table,
                              tile->begin,
                              0,
                              0,
                              tile->is_first ? 1u : 0u};
    for (; piece.begin < tile->end; piece.begin = piece.end) {
      piece.end = std::min((piece.begin / kChunkTokens + chunks) * kChunkTokens, tile->end);
      pieces_[tile->kind].push_back(piece);
      piece.state += piece.merges != 0 ? 1 : chunks;
      piece.merges = 0;
    }
  }
}

}  // namespace kvasir
