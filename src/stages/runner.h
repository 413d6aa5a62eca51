// StagedRunner: the forward pass on several machines (pipeline parallelism).
//
// The server computes the embedding, the first layers and the output head. Each stage is another
// process that computes a range of the other layers. A step that needs no logits returns as soon as
// the server has done its part, so the prefill chunks of a long prompt fill the pipeline. A step
// that mixes decode and prefill is cut in two (step_halves.h), and the server computes the second
// half while it waits for the first.
//
// So the engine may treat a step's KV as computed before the stages have run the step. That is
// safe, because every later use of its blocks is queued behind it, and a ReadKv ends only when all
// stages have sent their slices of the block.
//
// Unlike other runners, this one allocates in each step, for its messages.
// Thread: one at a time.
#ifndef KVASIR_STAGES_RUNNER_H_
#define KVASIR_STAGES_RUNNER_H_

#include <memory>
#include <span>
#include <vector>

#include "kv/kv_cache.h"
#include "model/runner.h"
#include "stages/chain.h"
#include "stages/range_runner.h"

namespace kvasir {

class StagedRunner final : public ModelRunner {
 public:
  // Waits until the stages have loaded their layers. Fails if one lacks memory, or would not
  // compute the same KV. `cache` describes the KV cache of the whole model. `weights`, `team` and
  // `chain` must outlive the runner. REQUIRES: StageChain::Assign was called, and its first range
  // is that of `weights`.
  static StatusOr<std::unique_ptr<ModelRunner>> Create(const ModelConfig& config,
                                                       const Weights& weights,
                                                       const KvCache::Options& cache,
                                                       const StepLimits& limits, WorkerTeam& team,
                                                       StageChain& chain);

  const ModelConfig& config() const override { return own_->cpu().config(); }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return own_->cpu().limits(); }
  // If has_failed() afterwards, the step has no results. REQUIRES: no sequence has an adapter or a
  // hidden_out.
  void Run(const Batch& batch) override;
  bool has_failed() const override { return chain_.has_failed(); }
  TimeUs overlap_us() const override { return overlap_us_; }
  Status CheckImages() const override { return own_->cpu().CheckImages(); }
  void CopyKv(std::span<const KvCopy> copies) override;
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override;
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override;
  size_t UnfinishedKvCopies() override;
  std::span<const float> logits(uint32_t row) const override { return own_->cpu().logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return own_->cpu().logits_row(row); }
  std::span<const float> hidden(uint32_t row) const override { return own_->cpu().hidden(row); }

 private:
  StagedRunner(const KvLayout& layout, std::unique_ptr<RangeRunner> own, StageChain& chain);
  // Computes the server's layers, and sends their output to the first stage. Waits if the pipeline
  // is full. Returns the time that the server's layers took.
  TimeUs Start(const Batch& batch);

  const KvLayout layout_;
  const std::unique_ptr<RangeRunner> own_;  // For the server's layers and the head.
  StageChain& chain_;
  std::vector<KvSlicer> slicers_;  // The server's, and then those of the stages.
  const KvSlicer all_layers_;      // Tells where a block's KV ends and its padding begins.
  uint64_t copy_count_ = 0;        // Calls of ReadKv and WriteKv; it numbers the chain's reads.
  TimeUs overlap_us_ = 0;          // For the last Run; runner.cc derives it.
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_RUNNER_H_
