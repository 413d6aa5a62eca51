// GpuModelRunner: the forward pass on a GPU, with the same bits as CpuModelRunner.
//
// The host sends a step's tokens, block numbers and attention's pieces to the device. Then the phases
// of the CPU's forward pass run as kernels, in the same order and with the same sums (gpu/kernels), and
// logits come back. Each kind of part has a unit that launches its kernels (units.h).
//
// A step has two halves. The body has all rows, and ends when the last KV is stored. The tail has only
// the rows with logits. Create allocates all memory, and records both halves as graphs for some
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
#include "model/gpu/units.h"
#include "model/gpu/weights.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

class GpuModelRunner : public ModelRunner {
 public:
  // `block_counts` by KV group; `max_sequences` is one more than the largest SequenceId. `weights`,
  // their device copy, and `device` must outlive the runner. kResourceExhausted if
  // the device lacks memory, kUnimplemented if it cannot compute the model (support.h).
  static StatusOr<std::unique_ptr<GpuModelRunner>> Create(
      const ModelConfig& config, const Weights& weights, const GpuWeights& device_weights,
      const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
      const StepLimits& limits, gpu::Device& device);

  // Device memory that the runner needs beside weights and KV blocks. `weights` may be an outline.
  static size_t ScratchBytes(const ModelConfig& config, const Weights& weights,
                             const KvLayout& layout, uint32_t max_sequences,
                             const StepLimits& limits, gpu::Device& device);

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return units_.step.limits(); }
  void Run(const Batch& batch) override;
  void CopyKv(std::span<const KvCopy> copies) override { units_.kv.Copy(copies); }
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override {
    units_.kv.Read(group, block, to);
  }
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override {
    units_.kv.Write(group, block, from);
  }
  size_t UnfinishedKvCopies() override { return units_.kv.UnfinishedCopies(); }
  std::span<const float> logits(uint32_t row) const override { return units_.head.logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return units_.head.logits_row(row); }
  LogitsRow AllLogits(uint32_t row) override { return units_.head.AllLogits(row); }
  std::span<const float> hidden(uint32_t row) const override { return units_.head.hidden(row); }

 private:
  // All that the launches of a body (kAll) or of a tail (kWithLogits) depend on.
  struct Half {
    AttendedRows which;
    uint32_t rows;
    bool has_many_rows;

    friend auto operator<=>(const Half&, const Half&) = default;
  };

  GpuModelRunner(ModelConfig config, const Weights& weights, const GpuWeights& device_weights,
                 KvLayout layout, uint32_t max_sequences, const StepLimits& limits,
                 gpu::Device& device);

  uint32_t MostGraphRows(AttendedRows which) const;
  uint32_t FilledRows(AttendedRows which, uint32_t rows) const;
  std::vector<Half> RecordedHalves() const;
  Status RecordGraphs();
  void RunHalf(AttendedRows which, uint32_t rows);
  void Launch(Half half) const;
  void LaunchParts(std::span<const BoundPart> parts, Half half, GpuStream& stream) const;
  void CountStep(const Batch& batch);

  const ModelConfig config_;
  const Weights& weights_;
  const KvLayout layout_;
  gpu::Device& device_;
  const std::vector<BoundPart> parts_;
  const size_t last_attention_;  // In parts_.
  GpuUnits units_;
  std::map<Half, gpu::Device::Graph> graphs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_RUNNER_H_
