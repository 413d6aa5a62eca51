// GpuModelRunner: the forward pass on a GPU, with the same bits as CpuModelRunner.
//
// The host prepares a step: embeddings, RoPE angles, block numbers and attention's pieces go to the device. Then
// the phases of the CPU's forward pass run as kernels, in the same order and with the same sums
// (gpu/kernel_list.h), and logits come back. Weights and KV lie on the device, in the CPU's formats; so a
// KV block can be computed on one and used on the other. Each kind of part has a unit that launches its
// kernels; this class owns the KV memory and tells the kernels where each row's KV lies.
//
// Create allocates all memory and records graphs: one of the layers and one of the head for each small
// number of rows. Kernels read everything else that varies from the step's input. So a step allocates
// nothing, and it waits for the device once, at its end.
//
// Blocks are copied in the device's second queue, while steps run. A step that uses a block which is still
// being copied waits, on the device, until all copies have ended. Other steps do not wait.
#ifndef KVASIR_MODEL_GPU_RUNNER_H_
#define KVASIR_MODEL_GPU_RUNNER_H_

#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "model/gpu/attention.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/head.h"
#include "model/gpu/step.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

class GpuModelRunner : public ModelRunner {
 public:
  // Copies all weights to the device, for any number of runners. Only the token embedding is needed on this
  // machine from then on (Weights::KeepEmbeddingOnly).
  static StatusOr<gpu::Device::Memory> SendWeights(const Weights& weights, gpu::Device& device);

  // `block_counts` by KV group; `max_sequences` is one more than the largest SequenceId. `weights`,
  // their device copy from SendWeights, and `device` must outlive the runner. kResourceExhausted if
  // the device lacks memory, kUnimplemented if it cannot compute the model (support.h).
  static StatusOr<std::unique_ptr<GpuModelRunner>> Create(
      const ModelConfig& config, const Weights& weights, const gpu::Device::Memory& device_weights,
      const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
      const StepLimits& limits, gpu::Device& device);

  // Device memory that the runner needs beside weights and KV blocks.
  static size_t ScratchBytes(const ModelConfig& config, const KvLayout& layout,
                             uint32_t max_sequences, const StepLimits& limits);

  ~GpuModelRunner() override;
  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return limits_; }
  void Run(const Batch& batch) override;
  void CopyKv(std::span<const KvCopy> copies) override;
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override;
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override;
  size_t UnfinishedKvCopies() override;
  std::span<const float> logits(uint32_t row) const override { return head_.logits(row); }
  LogitsRow logits_row(uint32_t row) const override { return head_.logits_row(row); }
  LogitsRow AllLogits(uint32_t row) override { return head_.AllLogits(row); }
  std::span<const float> hidden(uint32_t row) const override { return head_.hidden(row); }

 private:
  GpuModelRunner(ModelConfig config, const Weights& weights,
                 const gpu::Device::Memory& device_weights, const KvLayout& layout,
                 uint32_t max_sequences, const StepLimits& limits, gpu::Device& device);
  Status AllocateKv(std::span<const uint32_t> block_counts);
  Status AllocateScratch();
  Status RecordGraphs();

  // The kernels of the layers depend only on the number of rows.
  void LaunchLayers(uint32_t rows);
  void CountStep(const Batch& batch);
  void SendStep(const Batch& batch);
  uint32_t StageKeys(const BatchSequence& sequence);
  void ForgetCopies();

  const ModelConfig config_;
  const Weights& weights_;
  const KvLayout layout_;
  const StepLimits limits_;
  const uint32_t max_sequences_;
  gpu::Device& device_;
  const std::vector<BoundPart> parts_;

  gpu::Device::Memory kv_memory_;
  std::vector<GpuKvGroup> kv_;              // [groups] Parts of kv_memory_.
  std::vector<std::vector<bool>> copying_;  // [groups][blocks] ReadKv or WriteKv may still use it.
  bool needs_copies_ = false;               // The next step uses KV whose copy may not have ended.
  uint32_t passed_units_ = 0;  // Units of staged keys that become complete in this step.

  gpu::Device::Memory scratch_;
  GpuStep step_;
  GpuAttention attention_;
  GpuFeedForward feed_forward_;
  GpuHead head_;
  std::vector<gpu::Device::Graph> layer_graphs_, head_graphs_;  // [rows - 1]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_RUNNER_H_
