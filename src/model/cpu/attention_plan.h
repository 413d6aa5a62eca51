// AttentionPlan: how the attention of one batch over one KV group is cut into pieces for the
// workers.
//
// Rows are put together in tiles (kernels/attention/attention.h): consecutive rows of one sequence,
// and rows of sequences that begin with the same KV blocks, so that a block that several sequences
// share is read once for all of them. A piece is one tile and one KV head, over all the chunks that
// the rows see. Where such pieces would not occupy the workers (few sequences, long contexts), a
// piece has only a run of chunks of 256 tokens. The states of all chunks are then merged left to
// right, as a whole piece does internally. No cut changes a bit of the result.
//
// Built once per Run and group, used by all layers of the group. No allocation after construction.
#ifndef KVASIR_MODEL_CPU_ATTENTION_PLAN_H_
#define KVASIR_MODEL_CPU_ATTENTION_PLAN_H_

#include <cstdint>
#include <span>
#include <vector>

#include "kernels/attention/attention.h"
#include "model/batch.h"

namespace kvasir {

inline constexpr uint32_t kWholeRange = 0xFFFFFFFFu;

struct PlannedTile {
  uint32_t first_row = 0;  // In AttentionPlan::rows.
  uint32_t row_count = 0;
  uint32_t first_chunk = 0;
  uint32_t chunk_count = 0;
  // If a tile was cut by chunk, the state slots of KV head h, chunk first_chunk + c, one for
  // each row, begin at first_state + (h * chunk_count + c) * row_count, and h's pieces are counted
  // by counter first_counter + h.
  uint32_t first_state = kWholeRange;
  uint32_t first_counter = 0;

  bool is_cut() const { return first_state != kWholeRange; }
  uint32_t state(uint32_t kv_head, uint32_t chunk) const {
    return first_state + (kv_head * chunk_count + chunk - first_chunk) * row_count;
  }
};

struct AttentionPiece {
  uint32_t tile;
  uint32_t kv_head;
  uint32_t chunk;   // The first chunk to compute, or kWholeRange.
  uint32_t chunks;  // Number of chunks, unless `chunk` is kWholeRange.
  uint64_t cost;    // Relative; the most expensive pieces come first.

  bool computes(uint32_t which) const {
    return chunk == kWholeRange || (which >= chunk && which - chunk < chunks);
  }
};

class AttentionPlan {
 public:
  struct Options {
    uint32_t kv_heads = 1;
    uint32_t group = 1;  // Query heads per KV head.
    uint32_t window = 0;
    uint32_t worker_count = 1;
    uint32_t max_rows = 1;  // As in StepLimits.
    uint32_t context_length = 1;
    uint32_t block_tokens = 16;
    uint32_t kv_group = 0;
    bool sees_whole_images = false;    // A row of an image sees to the image's end.
    uint32_t max_states = UINT32_MAX;  // A limit for max_states().
    uint32_t chosen_groups = 0;        // As in Attention. A row that chooses is a tile of its own.
  };
  // Sequences of at most this many rows are never cut into several tiles, if a tile holds as many.
  static constexpr uint32_t kShortRows = 8;

  explicit AttentionPlan(const Options& options);
  // The state slots that so many workers can put to use.
  static uint64_t UsefulStates(const Options& options, uint32_t workers);

  // The addresses of the blocks of a group: sequence s of the batch has its own from
  // first + s * stride on, by position / block_tokens.
  struct BlockAddresses {
    const std::byte* const* first = nullptr;
    size_t stride = 0;
  };
  // Later plans are for so many workers, and treat each KV head as `bands` heads with an equal share
  // of its queries. REQUIRES: workers <= Options::worker_count; bands divides Options::group.
  void CutFor(uint32_t workers, uint32_t bands);
  // `order` lists the batch's sequences that have tokens, as OrderByPrefix sorts them.
  void Build(const Batch& batch, std::span<const uint32_t> order, BlockAddresses addresses);

  const std::vector<AttentionPiece>& pieces() const { return pieces_; }
  const std::vector<PlannedTile>& tiles() const { return tiles_; }
  // By place: rows of one tile stand together, those of a sequence in order.
  const std::vector<AttentionRow>& rows() const { return rows_; }
  const std::vector<uint32_t>& batch_rows() const { return batch_rows_; }  // Row in the batch.
  // The rows of the tiles that are cut into runs of chunks.
  struct CutRow {
    uint32_t tile;
    uint32_t row;  // Within the tile.
  };
  const std::vector<CutRow>& cut_rows() const { return cut_rows_; }
  bool cuts() const { return !cut_rows_.empty(); }
  // Every sequence lies in one tile: no piece needs the new KV of another piece's rows.
  bool one_tile_each() const { return one_tile_each_; }
  uint32_t max_states() const { return max_states_; }
  uint32_t counter_count() const { return counter_count_; }

 private:
  uint32_t FirstSeen(uint32_t position) const;
  uint32_t MostRows() const { return kMaxAttentionRows / group_; }
  uint32_t TileRows(const BatchSequence& sequence, uint32_t total_rows) const;
  void AddSequence(const Batch& batch, uint32_t index, uint32_t first_batch_row,
                   uint32_t total_rows);
  uint32_t DenseRows(const BatchSequence& sequence) const;
  void AddSparseRows(const Batch& batch, uint32_t index);
  AttentionRow SharedRow(const Batch& batch, uint32_t index) const;
  void MeasureTile(PlannedTile& tile, uint64_t* cost) const;
  void AddPieces(uint32_t tile_index, uint64_t cost, uint64_t total_cost, uint32_t* next_state);

  Options options_;
  uint32_t kv_heads_ = 1;  // As in Options, but counting bands.
  uint32_t group_ = 1;
  uint32_t pieces_wanted_ = 1;  // Enough pieces to balance the workers.
  uint32_t max_states_;
  std::vector<AttentionPiece> pieces_;
  std::vector<PlannedTile> tiles_;
  std::vector<uint64_t> costs_;  // [tile] The cost of one KV head.
  std::vector<AttentionRow> rows_;
  std::vector<uint32_t> batch_rows_;
  std::vector<uint32_t> first_rows_;  // [sequences] in the batch.
  BlockAddresses addresses_;
  const BatchSequence* previous_ = nullptr;
  bool one_tile_each_ = true;
  uint32_t counter_count_ = 0;
  std::vector<CutRow> cut_rows_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_ATTENTION_PLAN_H_
