// GpuUnits: the units of the GPU's forward pass for one model, and their memory.
//
// Thread: that of the device.
#ifndef KVASIR_MODEL_GPU_UNITS_H_
#define KVASIR_MODEL_GPU_UNITS_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/status.h"
#include "model/gpu/attention.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/head.h"
#include "model/gpu/kv_memory.h"
#include "model/gpu/step.h"

namespace kvasir {

class GpuUnits {
 public:
  // All references must outlive the units. They take no memory of the device before Allocate.
  GpuUnits(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
           const KvLayout& layout, uint32_t max_sequences, const StepLimits& limits,
           gpu::Device& device);

  ~GpuUnits();  // Waits until the device uses none of their memory.

  // Also compiles the kernels. `block_counts` is by KV group.
  Status Allocate(std::span<const uint32_t> block_counts);
  // The most device memory that this takes beside the KV blocks.
  size_t MeasureBytes();

  // Sends the input for launches of so many rows, which may be more than the batch has.
  void BeginStep(const Batch& batch, uint32_t rows, uint32_t logits_rows);

  GpuStep step;
  GpuKvMemory kv;
  GpuAttention attention;
  GpuFeedForward feed_forward;
  GpuHead head;

 private:
  size_t LayOut(std::byte* base);

  gpu::Device::Memory scratch_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_UNITS_H_
