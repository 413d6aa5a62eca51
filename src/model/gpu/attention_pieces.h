// AttentionPieces: cuts the attention of a step into pieces, which the GPU's thread blocks compute.
//
// Rows that read the same KV form a tile, which reads it once. These are neighbouring rows of a
// sequence, or the rows of several sequences for the chunks that they begin with. A tile with more
// than a fair share of the step's work is cut between its chunks. Both cost memory, because each chunk
// behind a row's first piece leaves a state of its own (gpu::AttendPiece). If the states do not
// fit, pieces get longer, and at last sequences share nothing. No such choice changes a bit.
//
// No allocation after construction.
#ifndef KVASIR_MODEL_GPU_ATTENTION_PIECES_H_
#define KVASIR_MODEL_GPU_ATTENTION_PIECES_H_

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "base/ids.h"
#include "gpu/attention_params.h"
#include "model/batch.h"

namespace kvasir {

// One kernel is for tiles of few rows, and one for those of many.
enum TileKind : uint8_t { kFewRows, kManyRows };
inline constexpr TileKind kTileKinds[] = {kFewRows, kManyRows};

// Neighbouring rows of one sequence.
struct AttendedRun {
  uint32_t row;     // The first one, in the step.
  uint32_t result;  // Its place among the rows whose attention is computed.
  uint32_t position;
  uint32_t count;
  uint32_t table;                           // The sequence's blocks in the step's input,
  std::span<const BlockId> blocks;          // and on the host.
  std::span<const BatchImage> images = {};  // Their rows see to the image's end.
};

class AttentionPieces {
 public:
  struct Options {
    uint32_t window = 0;  // 0: a row sees all tokens before it.
    uint32_t block_tokens = 16;
    uint32_t max_rows = 1;
    uint32_t max_states = 1;  // At least max_rows.
    uint32_t many_rows = 2;   // So many rows with the same KV, or more, are kManyRows.
    // By TileKind: the most rows of a tile, and the pieces that keep the GPU busy.
    std::array<uint32_t, 2> tile_rows = {1, 1};
    std::array<uint32_t, 2> shares = {1, 1};
  };

  explicit AttentionPieces(const Options& options);
  const Options& options() const { return options_; }
  uint32_t MostPieces(TileKind kind, uint32_t rows) const;
  uint32_t most_members() const { return 2 * options_.max_rows; }

  // Runs that begin with the same blocks should be neighbours. The members will lie in the step's
  // input from word `members_word` on.
  void Cut(std::span<const AttendedRun> runs, uint32_t members_word);

  std::span<const gpu::TileMember> members() const { return members_; }
  std::span<const gpu::AttendPiece> pieces(TileKind kind) const { return pieces_[kind]; }
  std::span<const gpu::InputList> states() const { return states_; }  // By result.

 private:
  struct Tile {
    TileKind kind;
    uint32_t first_member, members;
    uint32_t table;
    uint32_t begin, end;  // Positions.
    bool is_first;        // Its rows have no earlier tile.

    uint32_t chunks() const;
    uint32_t PieceChunks(uint32_t share) const;
    uint32_t StatesOfARow(uint32_t share) const;
  };
  using Shares = std::array<uint32_t, 2>;  // By TileKind: the most chunks of a piece.

  uint32_t CommonChunks(const AttendedRun& a, const AttendedRun& b, uint32_t most) const;
  void MakeTiles(std::span<const AttendedRun> runs, bool shares_prefixes);
  void AddTiles(std::span<const AttendedRun> runs, uint32_t begin, uint32_t end);
  uint64_t StateCount(Shares shares) const;
  Shares ChooseShares() const;
  void MakePieces(Shares shares, uint32_t members_word);

  const Options options_;
  std::vector<Tile> tiles_;
  std::vector<gpu::TileMember> members_;
  std::vector<uint32_t> results_;  // Of each member.
  std::array<std::vector<gpu::AttendPiece>, 2> pieces_;
  std::vector<gpu::InputList> states_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_PIECES_H_
