// CpuModelRunner: the forward pass on this machine's cores.
//
// A step is one program that every worker runs: the embedding, then each part of each layer after
// its norm, then the head. Each kind of part has a unit with its own scratch memory, which computes
// it in a few phases. Workers share out the work of a phase, whose results do not depend on which
// worker computes them, and meet at a barrier where the next phase reads what others wrote.
// docs/dev/COMPUTE.md explains the phases and the rules that keep results the same bit for bit.
#ifndef KVASIR_MODEL_CPU_RUNNER_H_
#define KVASIR_MODEL_CPU_RUNNER_H_

#include <memory>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "kernels/rows/logits_row.h"
#include "model/cpu/attention.h"
#include "model/cpu/depth_mixer.h"
#include "model/cpu/experts.h"
#include "model/cpu/feed_forward.h"
#include "model/cpu/head.h"
#include "model/cpu/key_index.h"
#include "model/cpu/layer_embedding.h"
#include "model/cpu/ngram_table.h"
#include "model/cpu/prefill_times.h"
#include "model/cpu/recurrent.h"
#include "model/cpu/relative.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/cpu/stream_mixer.h"
#include "model/kv_memory.h"
#include "model/runner.h"
#include "model/step_counters.h"
#include "model/weights.h"

namespace kvasir {

// The floats of a row between two ranges of layers.
uint32_t CutWidthOf(const ModelConfig& config);

class CpuModelRunner : public ModelRunner {
 public:
  // Allocates the working memory for `limits`; kResourceExhausted if it cannot be had. `weights`
  // and `team` must outlive the runner. REQUIRES: kv has the layout that KvLayoutFor gives for this
  // model.
  static StatusOr<std::unique_ptr<CpuModelRunner>> Create(const ModelConfig& config,
                                                          const Weights& weights, KvMemory kv,
                                                          const StepLimits& limits,
                                                          WorkerTeam& team);
  // The same with the KV memory of another runner, whose layers Attention::kv_layer then names.
  static StatusOr<std::unique_ptr<CpuModelRunner>> Create(const ModelConfig& config,
                                                          const Weights& weights,
                                                          std::shared_ptr<KvMemory> kv,
                                                          const StepLimits& limits,
                                                          WorkerTeam& team);

  // The working memory that Create would allocate. `weights` may be an outline.
  static StatusOr<size_t> ScratchBytes(const ModelConfig& config, const Weights& weights,
                                       const KvLayout& layout, const StepLimits& limits,
                                       WorkerTeam& team);

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return kv_.layout(); }
  const StepLimits& limits() const override { return step_.limits(); }
  void Run(const Batch& batch) override;
  Status CheckImages() const override { return CheckImagesWith(config_, kv_layout()); }
  void CopyKv(std::span<const KvCopy> copies) override { kv_.Copy(copies, &step_.team()); }
  void ShrinkKv(const KvShrink& shrink) override { shared_kv_->Shrink(shrink, &step_.team()); }
  void PrepareKv(uint32_t begin, uint32_t end) override { kv_.Prepare(begin, end); }
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override {
    kv_.Read(group, block, to, &step_.team());
  }
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override {
    kv_.Write(group, block, from, &step_.team());
  }
  std::span<const float> logits(uint32_t row) const override { return head_.logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return head_.logits_row(row); }
  std::span<const float> hidden(uint32_t row) const override { return head_.hidden(row); }

  // Lets batches name these adapters of the runner's weights, which must outlive it.
  Status UseAdapters(std::span<const AdapterWeights> adapters) {
    return step_.adapters().Use(adapters, config_, limits());
  }

  // In place of Run: computes nothing but the KV of the first layer. REQUIRES: it has attention.
  void KeepFirstKv(const Batch& batch) override;

  // These two take the place of Run if the weights have only some layers, and the KV memory has
  // their KvLayoutOfRange. Passing a batch through all ranges and then the head gives Run's bits.
  // REQUIRES: as Run; no adapters or hidden_out; the model passes ReadStagedConfig. The first range
  // has the n-gram table and all layers to which images add rows. Only it needs the images' values.
  //
  // `in` has the residual streams before these layers, [rows, CutWidthOf(config)], or is empty for the
  // first range. `out` gets them after these layers. For the last range, it gets x of the rows that
  // need logits, [rows, d_model].
  void RunLayers(const Batch& batch, std::span<const float> in, std::span<float> out);
  // Computes the logits from the last range's `out`. REQUIRES: the first range; `in` is not empty.
  void RunHead(const Batch& batch, std::span<const float> in);

  const KvMemory& kv_memory() const { return kv_; }
  const std::shared_ptr<KvMemory>& shared_kv_memory() const { return shared_kv_; }

  const CpuStep& step() const { return step_; }
  // Counts of the last Run.
  const StepCounters& last_step() const { return last_step_; }
  // From now on every Run adds its times to `profile`; null (as at first) ends that.
  void set_profile(StepProfile* profile) { profile_ = profile; }
  const PrefillTimes& prefill_times() const { return prefill_times_; }

 private:
  CpuModelRunner(ModelConfig config, const Weights& weights, std::shared_ptr<KvMemory> kv,
                 const StepLimits& limits, WorkerTeam& team);
  // Places all scratch memory from `base` on and returns its size. With a null base it only measures.
  size_t LayOut(std::byte* base);
  // The most tokens that any layer attends to for the step's first row; 0 unless the KV is f16.
  uint32_t LongestF16Attention() const;
  // Takes the step that has begun through this runner's layers, and ends it. Each worker calls
  // `finish` after the last layer, unless no row is left.
  template <typename Finish>
  void RunStep(const Finish& finish);
  void Embed(int worker);
  // Returns false if no row is left, because none needs logits.
  bool RunParts(int worker);

  CpuRecurrent& UnitFor(const Recurrent auto&) { return recurrent_; }
  CpuStreamMixer& UnitFor(const StreamMixer&) { return mixer_; }
  CpuDepthMixer& UnitFor(const DepthMixer&) { return depth_mixer_; }
  CpuNgramTable& UnitFor(const NgramTable&) { return ngram_table_; }
  CpuKeyIndex& UnitFor(const KeyIndex&) { return key_index_; }
  CpuAttention& UnitFor(const Attention&) { return attention_; }
  CpuFeedForward& UnitFor(const FeedForward&) { return feed_forward_; }
  CpuExperts& UnitFor(const Experts&) { return experts_; }
  CpuLayerEmbedding& UnitFor(const LayerEmbedding&) { return layer_embedding_; }

  const ModelConfig config_;
  const std::shared_ptr<KvMemory> shared_kv_;
  const KvMemory& kv_;
  const Weights& weights_;
  const std::vector<BoundPart> parts_;
  HugeBuffer scratch_;
  CpuStep step_;
  CpuStream stream_;
  StateStaging states_;
  CpuStreamMixer mixer_;
  CpuNgramTable ngram_table_;
  CpuKeyIndex key_index_;
  CpuRecurrent recurrent_;
  CpuDepthMixer depth_mixer_;
  CpuRelative relative_;
  CpuAttention attention_;
  CpuFeedForward feed_forward_;
  CpuExperts experts_;
  CpuLayerEmbedding layer_embedding_;
  CpuHead head_;
  StepCounters last_step_;
  StepProfile* profile_ = nullptr;
  PrefillTimes prefill_times_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RUNNER_H_
