// CpuAttention: computes the Attention parts of a model (model/layers/attention.h) and stores their
// KV.
//
// Three phases: the products for q, k and v; the pieces of an AttentionPlan, which also apply RoPE
// and store the new KV; the output product. Where a sequence has so many rows that it is cut into
// several tiles, storing becomes a phase of its own. So does merging, where tiles are cut into
// many chunks. The scratch memory suits the widest layer. The "KV heads" of a plan are bands: the query
// heads of one KV head, or an equal share of them if a tile cannot hold them all or if most workers
// would be idle. Thread: as CpuStep.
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
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;

  // All references must outlive this object.
  CpuAttention(const ModelConfig& config, LayerRange layers, const KvMemory& kv,
               const CpuKeyIndex& index, CpuRelative& relative, CpuStep& step, CpuStream& stream);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Once a step, for all layers: one thread calls Plan before the workers start, and one worker calls
  // PrepareRow for each row in the first phase.
  void Plan();
  void PrepareRow(uint32_t row);

  // Stores the KV of `input`, and adds the part's result to the stream. The last part that keeps
  // something may drop rows from the step before it adds (CpuStep::drops_rows).
  void Run(int worker, const Attention& shape, const BoundPart& part, const Activations& input);
  // Only stores the KV.
  void KeepKv(int worker, const Attention& shape, const BoundPart& part, const Activations& input);

 private:
  // What the layers share that have one KV group and as many query heads for each KV head.
  struct Tiling {
    uint32_t kv_group;
    uint32_t query_group;  // Query heads for each KV head.
    uint32_t head_count;
    uint32_t max_band_heads;
    uint32_t state_floats;  // The size of one row's AttentionState, at most.
    AttentionPlan plan;
    std::vector<std::atomic<uint32_t>> chunks_left;  // [counters]
    uint32_t band_heads = 0;                         // Query heads in a band, in this step.
    uint32_t band_count = 0;
    bool team_merges = false;  // In a phase; otherwise the worker that finishes a tile does.
  };
  struct LayerPlace {
    KvLayout::LayerPlace kv;
    uint32_t tiling = 0;
  };
  // A worker at work on one part.
  struct Site {
    int worker;
    const Attention& shape;
    const BoundPart& part;
    KvLayout::LayerPlace kv;
    PositionTable::Place numbers;
    Tiling& tiling;
    uint32_t query_floats;   // The size of one band's queries,
    uint32_t result_floats;  // and of its results.
    bool drops_rows;
    // Each piece stores the new KV that it reads, because no other piece reads it. Otherwise that is a
    // phase of its own.
    bool pieces_store;
    bool team_merges;  // A copy, since KeepLogitsRows may plan anew before a slow worker asks.
    bool adapts_output;

    uint32_t KvHeadOf(uint32_t band) const {
      return tiling.band_count == shape.kv_head_count
                 ? band
                 : band * tiling.band_heads / tiling.query_group;
    }
    // A band's results are whole blocks of the output product's input.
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
    float* attend = nullptr;        // Attend's scratch.
    std::byte* gathered = nullptr;  // ChosenGroups::scratch
  };

  uint32_t FindOrAddTiling(const Attention& shape, uint32_t kv_group);
  void ResolveBlocks();
  void BuildPlans(const Batch& batch);
  void PlanLogitsRows();
  const std::byte** BlockAddresses(uint32_t kv_group, size_t sequence) const;

  Site SiteOf(int worker, const Attention& shape, const BoundPart& part);
  void Project(const Site& site, const Activations& input, bool only_kv);
  void NormalizeAcrossHeads(const Site& site);
  void PrepareHead(const Site& site, std::span<float> head, std::span<const float> bias,
                   std::span<const float> norm, uint32_t row) const;
  void PrepareQueries(const Site& site, float* queries, uint32_t row, uint32_t band) const;
  void StoreKv(const Site& site, uint32_t row, uint32_t kv_head);
  void StoreValue(const Site& site, std::span<float> v, uint32_t kv_head, std::byte* unit,
                  uint32_t token) const;
  void StoreSequence(const Site& site, uint32_t sequence, uint32_t kv_head);
  void StoreAll(const Site& site);

  void AttendAll(const Site& site);
  bool IsNeeded(const Site& site, const AttentionPiece& piece) const;
  AttentionTile TileOf(const Site& site, const AttentionPiece& piece) const;
  void AttendPiece(const Site& site, const AttentionPiece& piece, const AttentionPiece* after);
  void AttendChunks(const Site& site, const AttentionPiece& piece, const AttentionTile& tile,
                    const AttentionNext& next);
  void MergeAll(const Site& site);
  void MergeHeads(const Site& site, AttentionPlan::CutRow cut, uint32_t band, Slice heads);
  void FinishResults(const Site& site, float* results, uint32_t row, uint32_t first_head,
                     uint32_t heads) const;
  AttentionState StateAt(const Site& site, uint32_t slot, uint32_t rows) const;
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
  const uint32_t record_stride_;  // Floats from one row's record of positions_ to the next.
  const size_t max_blocks_;       // The longest sequence has so many blocks.
  KeyStaging staging_;
  CpuLatent latent_;
  std::vector<Tiling> tilings_;
  std::vector<LayerPlace> places_;  // [layers]
  std::vector<uint32_t> order_;     // [sequences] by prefix
  // Some layers read the KV of others, so attention goes on after rows have been dropped.
  bool shares_kv_ = false;
  Batch logits_batch_;  // The rows that are then left.

  float* q_ = nullptr;               // [rows, heads * head_dim]
  float* k_ = nullptr;               // [rows, kv_heads * head_dim]
  float* v_ = nullptr;               // likewise
  float* gates_ = nullptr;           // [rows, heads * head_dim], or twice that with the queries.
  float* attended_ = nullptr;        // [rows, heads * value_dim]
  std::byte* attended_q_ = nullptr;  // Its int8 form.
  float* records_ = nullptr;         // [rows, record_stride_]
  float* states_ = nullptr;          // [states, Tiling::state_floats]
  // [groups][max_sequences][max_blocks_] addresses of the blocks that the step may read.
  const std::byte** block_addresses_ = nullptr;
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_ATTENTION_H_
