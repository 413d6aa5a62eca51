// CpuModelRunner: the forward pass on this machine's cores.
//
// A step is one program that every worker runs (Program, with the phases in order). Workers share
// out the units of a phase, whose results do not depend on which worker computes them, and meet at
// a barrier where the next phase reads what others wrote: after the embedding, and in each layer
// after QKV, attention, output, gate and up, and down. With few rows each worker normalizes and
// quantizes all of them into buffers of its own, which costs less than sharing it out; with more
// rows the two norms end in barriers too. Where a sequence has so many rows that it is cut into
// several attention tiles, RoPE and the KV write become a phase of their own. docs/COMPUTE.md
// explains the phases and the rules that keep results the same bit for bit.
#ifndef KVASIR_MODEL_CPU_RUNNER_H_
#define KVASIR_MODEL_CPU_RUNNER_H_

#include <array>
#include <atomic>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "kernels/attention/attention.h"
#include "kernels/matmul/matmul.h"
#include "kernels/rows/logits_row.h"
#include "model/cpu/attention_plan.h"
#include "model/cpu/head_scan.h"
#include "model/cpu/key_staging.h"
#include "model/kv_memory.h"
#include "model/rope.h"
#include "model/runner.h"
#include "model/step_counters.h"
#include "model/weights.h"

namespace kvasir {

class ScratchLayout;

class CpuModelRunner : public ModelRunner {
 public:
  // Allocates the working memory for `limits`; kResourceExhausted if it cannot be had. `weights`
  // and `team` must outlive the runner. REQUIRES: kv has the layout that KvLayoutFor gives for this
  // model.
  static StatusOr<std::unique_ptr<CpuModelRunner>> Create(const ModelConfig& config,
                                                          const Weights& weights, KvMemory kv,
                                                          const StepLimits& limits,
                                                          WorkerTeam& team);

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return limits_; }
  void Run(const Batch& batch) override;
  void CopyKv(std::span<const KvCopy> copies) override { kv_.Copy(copies); }
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override {
    kv_.Read(group, block, to);
  }
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override {
    kv_.Write(group, block, from);
  }
  std::span<const float> logits(uint32_t row) const override;
  LogitsRow logits_row(uint32_t row) const override;
  LogitsRow AllLogits(uint32_t row) override;
  std::span<const float> hidden(uint32_t row) const override;

  const KvMemory& kv_memory() const { return kv_; }
  size_t scratch_bytes() const { return scratch_.size(); }

  // Counts of the last Run.
  const StepCounters& last_step() const { return last_step_; }
  // From now on every Run adds its times to `profile`; null (as at first) ends that.
  void set_profile(StepProfile* profile) { profile_ = profile; }

 private:
  struct BatchRowPlace {
    uint32_t sequence;
    uint32_t position;
    bool needs_logits;
  };
  // Buffers of one worker.
  struct WorkerBuffers {
    float* x = nullptr;       // [kRedundantRows, d_model] the residual stream, where it needs one
    float* row = nullptr;     // [d_model]
    float* branch = nullptr;  // [d_model]
    float* normed = nullptr;  // [kRedundantRows, d_model]
    std::byte* normed_q = nullptr;
    float* gate = nullptr;    // [ffn_floats_]
    float* up = nullptr;      // likewise
    float* q = nullptr;       // [kMaxAttentionRows, head_dim] queries after RoPE
    float* attend = nullptr;  // Attend's scratch.
  };
  struct MatrixProduct {
    const PackedMatrix* matrix;
    float* out;
    uint32_t out_stride;
    Store store;
  };
  struct LayerKvPlace {  // Where a layer's KV lies.
    uint32_t layer;
    uint32_t group;
    uint32_t slot;
  };

  // Up to this many rows every worker normalizes and quantizes all of them itself. Measured on two
  // cores (docs/COMPUTE.md).
  static constexpr uint32_t kRedundantRows = 8;
  // Up to kSmallGateRows rows, a claim of gate and up may be up to kSmallGateCols columns wide.
  static constexpr size_t kSmallGateRows = 64;
  static constexpr size_t kSmallGateCols = 128;

  CpuModelRunner(const ModelConfig& config, const Weights& weights, KvMemory kv,
                 const StepLimits& limits, WorkerTeam& team);
  Status AllocateScratch();
  void LayOut(ScratchLayout& scratch);
  void LayOutWorkers(ScratchLayout& scratch);
  void ResolveBlocks(const Batch& batch);
  void Program(int worker);
  void KeepLogitsRows();
  void CountStep(uint32_t barriers_before);
  // Claims units until none is left, then ends the phase.
  template <typename Body>
  void Share(int worker, StepPhase phase, uint32_t units, uint32_t grain, Body&& body) {
    team_.Claim(units, grain, body);
    EndPhase(worker, phase);
  }
  void MarkWork(int worker, StepPhase phase);
  void EndPhase(int worker, StepPhase phase);
  void Mark(StepPhase phase, bool waited);

  void Embed(int worker);
  void EmbedRow(uint32_t row, float* x) const;
  void Normalize(int worker, StepPhase phase, std::span<const float> branch_norm,
                 std::span<const float> norm);
  void NormalizeRow(int worker, uint32_t row, std::span<const float> branch_norm,
                    std::span<const float> norm, uint32_t out_row, const Activations& into);
  void Multiply(int worker, StepPhase phase, const Activations& input,
                std::span<const MatrixProduct> products);
  // Panels [begin, end) of the products side by side, one row block.
  void MultiplyPanels(int worker, const Activations& input, std::span<const MatrixProduct> products,
                      uint32_t row_block, uint32_t begin, uint32_t end);
  void GateUp(int worker, const LayerWeights& layer);
  void GateUpBlocks(int worker, const LayerWeights& layer, uint32_t row_block, uint32_t begin,
                    uint32_t end);
  void ProjectLogits(int worker);
  void ProjectWholeHead(int worker, const Activations& input);
  void ProjectBlocks(int worker, const Activations& input, uint32_t begin, uint32_t end);
  MatrixProduct Residual(const PackedMatrix& matrix, bool normed) const;

  void RotateAndStore(int worker, const LayerKvPlace& place, const LayerWeights& layer);
  void AttendAll(int worker, const LayerKvPlace& place, const LayerWeights& layer);
  bool IsNeeded(const LayerKvPlace& place, const AttentionPiece& piece) const;
  AttentionTile TileOf(const LayerKvPlace& place, const AttentionPiece& piece) const;
  void AttendPiece(int worker, const LayerKvPlace& place, const LayerWeights& layer,
                   const AttentionPiece& piece, const AttentionPiece* after);
  void MergeChunks(const AttentionTile& tile, const PlannedTile& planned, uint32_t kv_head) const;
  void PrepareHead(float* head, std::span<const float> bias, std::span<const float> norm,
                   uint32_t layer, uint32_t row) const;
  // The part of `bias` that belongs to `head`; empty where the model has none.
  std::span<const float> HeadBias(std::span<const float> bias, uint32_t head) const {
    return bias.empty() ? bias : bias.subspan(size_t{head} * config_.head_dim, config_.head_dim);
  }
  void StoreKv(int worker, const LayerKvPlace& place, const LayerWeights& layer, uint32_t row,
               uint32_t kv_head);
  void StoreSequence(int worker, const LayerKvPlace& place, const LayerWeights& layer,
                     uint32_t sequence, uint32_t kv_head);
  // Whether each piece of attention stores the new KV that it reads, because no other piece reads
  // it. Otherwise storing is a phase of its own.
  bool pieces_store(const LayerKvPlace& place) const {
    return plans_[place.group].one_tile_each() && !staging_.crosses();
  }
  void QuantizeAttended(const PlannedTile& planned, const AttentionPlan& plan, uint32_t kv_head);
  AttentionState StateAt(uint32_t slot, uint32_t rows) const;

  uint32_t q_width() const { return config_.q_width(); }
  uint32_t kv_width() const { return config_.kv_width(); }
  uint32_t head_floats() const { return config_.group() * config_.head_dim; }  // Per KV head.
  // The size of one row's AttentionState, rounded up because its first part must be aligned.
  size_t state_floats() const {
    return (static_cast<size_t>(config_.group()) * (config_.head_dim + 2) + 15) / 16 * 16;
  }
  float* Row(float* base, uint32_t row, uint32_t width) const {
    return base + static_cast<size_t>(row) * width;
  }
  MovedBytes& Moved(int worker) { return moved_[static_cast<size_t>(worker)]; }
  const WorkerBuffers& OwnOf(int worker) const { return own_[static_cast<size_t>(worker)]; }
  bool drops_rows(const LayerKvPlace& place) const {
    return drops_rows_ && place.layer + 1 == config_.layer_count;
  }
  float* ResidualStream(int worker) const;
  Activations Normed(int worker, uint32_t rows) const;
  Activations Attended() const { return {rows_, q_width(), attended_, attended_q_}; }
  Activations Activated() const { return {rows_, config_.d_ffn, activated_, activated_q_}; }

  const std::byte** BlockAddresses(uint32_t group, size_t sequence) const {
    return block_addresses_ + (size_t{group} * limits_.max_sequences + sequence) * max_blocks_;
  }

  const ModelConfig config_;
  const Weights& weights_;
  const KvMemory kv_;
  const KvLayout& layout_;
  const StepLimits limits_;
  WorkerTeam& team_;
  bool post_norms_ = false;
  bool float_inputs_ = false;            // Some matrix multiplies floats, not their int8 form.
  bool heads_are_blocks_ = false;        // A KV head's query heads are whole 32-blocks of q.
  std::vector<AttentionPlan> plans_;     // [groups]
  KeyStaging staging_;                   // After kv_, which it refers to.
  const size_t max_blocks_;              // The longest sequence has so many blocks.
  std::vector<LayerKvPlace> kv_places_;  // [layers]
  const RopeKinds rope_;

  std::optional<HeadScan> head_scan_;  // Where the weights have a sketch of the head.
  bool scans_head_ = false;            // This step uses head_scan_.
  HugeBuffer scratch_;
  float* x_ = nullptr;          // [rows, d_model] the residual stream
  float* branch_ = nullptr;     // [rows, d_model] a projection waiting for its own norm
  float* normed_ = nullptr;     // [rows, d_model]
  float* q_ = nullptr;          // [rows, heads * head_dim]
  float* k_ = nullptr;          // [rows, kv_heads * head_dim]
  float* v_ = nullptr;          // likewise
  float* attended_ = nullptr;   // [rows, heads * head_dim]
  float* activated_ = nullptr;  // [rows, d_ffn], if float_inputs_
  float* cosine_ = nullptr;     // [rope_.count(), rows, rope_dim / 2]
  float* sine_ = nullptr;
  float* states_ = nullptr;        // [max states, state_floats()]
  std::byte* normed_q_ = nullptr;  // The int8 forms of the above.
  std::byte *attended_q_ = nullptr, *activated_q_ = nullptr;
  float* logits_ = nullptr;         // [logits rows, vocab]
  float* logits_maxima_ = nullptr;  // [logits rows, LogitsBlocks(vocab)]
  float* logits_sums_ = nullptr;    // likewise; only of rows with sums_wanted_
  float* hidden_ = nullptr;         // [logits rows, d_model], if hidden_wanted_
  size_t ffn_floats_ = 0;
  std::vector<WorkerBuffers> own_;                               // [workers]
  std::vector<std::vector<std::atomic<uint32_t>>> chunks_left_;  // [groups][counters]

  const Batch* batch_ = nullptr;
  uint32_t rows_ = 0;  // KeepLogitsRows lowers it.
  uint32_t logits_rows_ = 0;
  bool redundant_ = false;   // The step began with at most kRedundantRows rows.
  bool drops_rows_ = false;  // Rows without logits end once the last layer has stored their KV.
  // [groups][max_sequences][max_blocks_] addresses of the blocks that the step may read.
  const std::byte** block_addresses_ = nullptr;
  std::vector<uint32_t> order_;            // [sequences] by prefix
  std::vector<BatchRowPlace> row_places_;  // [max_rows]
  std::vector<uint32_t> logits_sources_;   // [max_logits_rows] batch row of each logits row
  bool hidden_wanted_ = false;             // By some sequence of the step.
  std::vector<uint8_t> sums_wanted_;       // [max_logits_rows] the sequence's wants_log_sums

  std::vector<MovedBytes> moved_;  // [workers]
  StepCounters last_step_;
  StepProfile* profile_ = nullptr;
  uint64_t last_mark_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RUNNER_H_
