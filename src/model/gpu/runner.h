// GpuModelRunner: the forward pass on a GPU, with the same bits as CpuModelRunner.
//
// The host sends a step's tokens, new block numbers and attention's pieces to the device. Then the phases
// of the CPU's forward pass run as kernels, in the same order and with the same sums (gpu/kernels), and
// logits come back. Each kind of part has a unit that launches its kernels (units.h).
//
// A step has two halves. The body has all rows, and ends when the last KV or state is stored. The tail
// has only the rows with logits. Create allocates all memory, and records both halves as graphs for some
// numbers of rows; a step is filled up to the next of them. Kernels read everything else that varies
// from the step's input. So a step allocates nothing, and it waits for the device once, at its end.
#ifndef KVASIR_MODEL_GPU_RUNNER_H_
#define KVASIR_MODEL_GPU_RUNNER_H_

#include <map>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "model/gpu/profile.h"
#include "model/gpu/units.h"
#include "model/gpu/weights.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

class GpuModelRunner : public ModelRunner {
 public:
  // `block_counts` by KV group; `max_sequences` is one more than the largest SequenceId.
  // kResourceExhausted if the device lacks memory, kUnimplemented if it cannot compute the model (support.h).
  static StatusOr<std::unique_ptr<GpuModelRunner>> Create(
      const GpuModel& model, const KvLayout& layout, std::span<const uint32_t> block_counts,
      uint32_t max_sequences, const StepLimits& limits, StateCounts states = {});
  // The same with a given KV memory. It may be that of
  // another runner, if this model keeps no KV itself. REQUIRES: CheckGpuSupport succeeds.
  static StatusOr<std::unique_ptr<GpuModelRunner>> Create(const GpuModel& model,
                                                          std::shared_ptr<GpuKvMemory> kv,
                                                          const StepLimits& limits);

  // Device memory that a runner needs beside weights, KV blocks and states, for sequences of up to so
  // many tokens. The model's weights may be an outline that was not sent.
  static size_t ScratchBytes(const GpuModel& model, const KvLayout& layout, uint32_t max_sequences,
                             const StepLimits& limits, uint32_t tokens);

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return kv_->layout(); }
  const StepLimits& limits() const override { return units_.step.limits(); }
  bool has_failed() const override { return device_.has_failed(); }
  DeviceProfile profile() const override { return ProfileOf(device_.card()); }
  void Run(const Batch& batch) override;
  Status CheckImages() const override { return CheckImagesWith(config_, kv_layout()); }
  void CopyKv(std::span<const KvCopy> copies) override { kv_->Copy(copies); }
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override {
    kv_->Read(group, block, to);
  }
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override {
    kv_->Write(group, block, from);
  }
  size_t UnfinishedKvCopies() override { return kv_->UnfinishedCopies(); }
  std::span<const float> logits(uint32_t row) const override { return units_.head.logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return units_.head.logits_row(row); }
  std::optional<BestLogits> best_logits(uint32_t row) const override {
    return units_.head.best_logits(row);
  }
  void FetchLogits(std::span<const uint32_t> rows) override { units_.head.FetchLogits(rows); }
  std::span<const float> hidden(uint32_t row) const override { return units_.head.hidden(row); }

  const std::shared_ptr<GpuKvMemory>& shared_kv_memory() const { return kv_; }

 private:
  // All that the launches of a body (kAll) or of a tail (kWithLogits) depend on.
  struct Half {
    StepRowSet which;
    uint32_t rows;
    bool has_many_rows;

    friend auto operator<=>(const Half&, const Half&) = default;
  };

  GpuModelRunner(const GpuModel& model, std::shared_ptr<GpuKvMemory> kv, const StepLimits& limits);

  uint32_t MostGraphRows(StepRowSet which) const;
  uint32_t FilledRows(StepRowSet which, uint32_t rows) const;
  std::vector<Half> RecordedHalves() const;
  Status RecordGraphs();
  void RunHalf(StepRowSet which, uint32_t rows);
  void Launch(Half half) const;
  void RunWhole(const Batch& batch, uint32_t rows, uint32_t logits_rows);
  void CountStep(const Batch& batch);

  const ModelConfig config_;
  const Weights& weights_;
  gpu::Device& device_;
  const std::shared_ptr<GpuKvMemory> kv_;
  const std::vector<BoundPart> parts_;
  const size_t last_keeping_;  // In parts_.
  GpuUnits units_;
  std::map<Half, gpu::Device::Graph> graphs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_RUNNER_H_
