// CpuAttention: computes the attention sublayers ("parts") of a model, and stores their KV.
// model/layers/attention.h has the formulas.
//
// A part runs in three phases, with a barrier after each:
//   1. The projections to q, k and v.
//   2. Attention itself, which also applies RoPE and stores the new KV.
//   3. The output projection.
//
// An AttentionPlan divides phase 2. It puts the step's rows (tokens) into tiles, which read the KV
// together, and gives a worker one piece at a time: a tile and a band of query heads. A band is all
// query heads of one KV head. It is an equal share of them if a tile cannot hold them all, or if
// most workers would be idle. The plan calls the bands "KV heads".
//
// Two more phases are sometimes needed. If a piece reads the new KV of another piece, all KV is
// stored first. If a long context is split into many chunks for several workers, their partial
// results are merged afterwards.
//
// Thread: all workers call Run and KeepKv together (CpuStep).
#ifndef KVASIR_MODEL_CPU_ATTENTION_H_
#define KVASIR_MODEL_CPU_ATTENTION_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/attention/attention.h"
#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/attention_plan.h"
#include "model/cpu/key_index.h"
#include "model/cpu/key_staging.h"
#include "model/cpu/latent.h"
#include "model/cpu/relative.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/kv_memory.h"
#include "model/position_table.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuAttention {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;  // Profiles count the part's norm here.

  // `layers` are those that this process computes. `index` serves layers with sparse attention, and
  // `relative` those with relative attention. All references must outlive this object.
  CpuAttention(const ModelConfig& config, LayerRange layers, const KvMemory& kv,
               const CpuKeyIndex& index, CpuRelative& relative, CpuStep& step, CpuStream& stream);
  // These take the shared buffers and one worker's own, in sizes that suit the widest layer.
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // These run once a step, for all layers. One thread calls Plan after CpuStep::Begin, before the
  // workers start. In the step's first phase, one worker calls PrepareRow for each row, which
  // computes its RoPE angles.
  void Plan();
  void PrepareRow(uint32_t row);

  // Stores the KV of `input`, and adds the part's result to the residual stream. If the part is the
  // last one with KV or a state, it may first drop the rows without logits (CpuStep::drops_rows).
  // `shape` is the operation of `part`, which has the weights. `input` is the normalized residual
  // stream (CpuStream::Normalize).
  void Run(int worker, const Attention& shape, const BoundPart& part, const Activations& input);
  // Takes the place of Run if only the part's KV is needed. It stores that, and leaves the residual
  // stream as it is.
  void KeepKv(int worker, const Attention& shape, const BoundPart& part, const Activations& input);

 private:
  // How phase 2 is divided. Layers share a Tiling if they have the same KV group and the same
  // number of query heads for each KV head.
  struct Tiling {
    uint32_t kv_group;        // The layers that share a block table (KvLayout::groups).
    uint32_t query_group;     // Query heads for each KV head.
    uint32_t head_count;      // All query heads.
    uint32_t max_band_heads;  // The upper limit of band_heads.
    uint32_t state_floats;    // The size of one row's partial result (AttentionState), at most.
    AttentionPlan plan;
    // For each band of a tile whose context is split, the chunks that are not computed yet.
    std::vector<std::atomic<uint32_t>> chunks_left;
    uint32_t band_heads = 0;  // Query heads in a band, in this step.
    uint32_t band_count = 0;
    // Whether all workers merge the chunks in a phase. If not, the worker with a tile's last chunk
    // does.
    bool team_merges = false;
  };
  struct LayerPlace {
    KvLayout::LayerPlace kv;
    uint32_t tiling = 0;  // An index into tilings_.
  };
  // The arguments that the private methods share while one worker computes one part.
  struct Site {
    int worker;
    const Attention& shape;
    const BoundPart& part;
    KvLayout::LayerPlace kv;
    // Where the layer's RoPE angles lie in a row of position_records_.
    PositionTable::Place numbers;
    Tiling& tiling;
    uint32_t query_floats;   // The size of one band's queries.
    uint32_t result_floats;  // The size of one band's results.
    bool drops_rows;         // This part drops the rows without logits.
    // Each piece stores the new KV that it reads, because no other piece reads it. Otherwise
    // storing is a phase of its own.
    bool pieces_store;
    // Copied from `tiling`, which KeepLogitsRows may change before a slow worker has read it.
    bool team_merges;
    bool adapts_output;  // A LoRA adapter changes the output projection.

    // The KV head of the band's first query head, which all of its heads share.
    uint32_t KvHeadOf(uint32_t band) const {
      return tiling.band_count == shape.kv_head_count
                 ? band
                 : band * tiling.band_heads / tiling.query_group;
    }
    // A piece can quantize its own results to int8 if they are whole blocks of 32 values.
    bool pieces_quantize() const {
      return !shape.is_latent() && result_floats % kActivationBlock == 0;
    }
    // A later phase reads the results as floats.
    bool keeps_floats() const {
      return drops_rows || adapts_output || !pieces_quantize() ||
             InputFormOf(part.matrix(Attention::kOutput).format) != InputForm::kBlocks;
    }
  };
  struct WorkerBuffers {
    float* q = nullptr;             // [kMaxAttentionRows, head_dim] queries after RoPE
    float* attend = nullptr;        // Scratch memory for the kernel Attend.
    std::byte* gathered = nullptr;  // Sparse attention gathers the chosen KV here.
  };

  // Planning.
  uint32_t FindOrAddTiling(const Attention& shape, uint32_t kv_group);
  void ResolveBlocks();
  void BuildPlans(const Batch& batch);
  void PlanLogitsRows();
  // The sequence's row of block_addresses_.
  const std::byte** BlockAddresses(uint32_t kv_group, size_t sequence) const;

  // The projections, RoPE, and storing the KV.
  Site SiteOf(int worker, const Attention& shape, const BoundPart& part);
  void Project(const Site& site, const Activations& input, bool only_kv);
  void NormalizeAcrossHeads(const Site& site);
  void PrepareHead(const Site& site, std::span<float> head, std::span<const float> bias,
                   std::span<const float> norm, uint32_t row) const;
  void PrepareQueries(const Site& site, float* queries, uint32_t row, uint32_t band) const;
  void StoreKv(const Site& site, uint32_t row, uint32_t kv_head);
  // `unit` holds one head's values of 16 tokens, and `token` is the place among them.
  void StoreValue(const Site& site, std::span<float> v, uint32_t kv_head, std::byte* unit,
                  uint32_t token) const;
  void StoreSequence(const Site& site, uint32_t sequence, uint32_t kv_head);
  void StoreAll(const Site& site);

  // Attention, merging, and the input of the output projection.
  void AttendAll(const Site& site);
  bool IsNeeded(const Site& site, const AttentionPiece& piece) const;
  AttentionTile TileOf(const Site& site, const AttentionPiece& piece) const;
  // `after` is the piece that the worker computes next, whose KV the kernel prefetches. It may be
  // null.
  void AttendPiece(const Site& site, const AttentionPiece& piece, const AttentionPiece* after);
  void AttendChunks(const Site& site, const AttentionPiece& piece, const AttentionTile& tile,
                    const AttentionNext& next);
  void MergeAll(const Site& site);
  void MergeHeads(const Site& site, AttentionPlan::CutRow cut, uint32_t band, Slice heads);
  void FinishResults(const Site& site, float* results, uint32_t row, uint32_t first_head,
                     uint32_t heads) const;
  // The partial results of `rows` rows, from the row `slot` of partial_results_ on.
  AttentionState StateAt(const Site& site, uint32_t slot, uint32_t rows) const;
  // Adds to the worker's counter of KV bytes. A unit is one head's keys or values of 16 tokens.
  void CountRead(const Site& site, uint32_t units);
  void KeepLogitsRows(const Site& site);
  void QuantizeAttendedRow(const Site& site, uint32_t row);
  Activations Attended(const Site& site) const {
    return {step_.rows(), site.shape.attended_width(), attended_, attended_q_};
  }

  const ModelConfig& config_;
  const KvMemory& kv_;
  const KvLayout& layout_;
  const CpuKeyIndex& index_;
  CpuRelative& relative_;
  CpuStep& step_;
  CpuStream& stream_;
  const PositionTable positions_;
  const uint32_t record_stride_;  // Floats in a row of position_records_.
  const size_t max_blocks_;       // The longest sequence has so many blocks.
  KeyStaging staging_;
  CpuLatent latent_;
  std::vector<Tiling> tilings_;
  std::vector<LayerPlace> places_;  // [layers]
  std::vector<uint32_t> order_;  // The batch's sequences, with those that share a prefix adjacent.
  // Some layers read the KV of others, so attention goes on after rows have been dropped.
  bool shares_kv_ = false;
  Batch logits_batch_;  // If shares_kv_: the batch without the dropped rows.

  float* q_ = nullptr;  // [rows, heads * head_dim]
  float* k_ = nullptr;  // [rows, kv_heads * head_dim]
  float* v_ = nullptr;  // [rows, kv_heads * head_dim]
  // [rows, heads * head_dim] Output gates. With AttentionGate::kInQueries it has the queries too.
  float* gates_ = nullptr;
  float* attended_ = nullptr;          // [rows, heads * value_dim] The results of attention.
  std::byte* attended_q_ = nullptr;    // Its int8 form.
  float* position_records_ = nullptr;  // [rows, record_stride_] What positions_ computes for a row.
  float* partial_results_ = nullptr;   // [AttentionPlan::max_states, Tiling::state_floats]
  // [groups][max_sequences][max_blocks_] addresses of the blocks that the step may read.
  const std::byte** block_addresses_ = nullptr;
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_ATTENTION_H_
