// GpuUnits: the units of the GPU's forward pass for one model, and their memory.
// Thread: that of the device.
#ifndef KVASIR_MODEL_GPU_UNITS_H_
#define KVASIR_MODEL_GPU_UNITS_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/status.h"
#include "model/gpu/attention.h"
#include "model/gpu/embedding.h"
#include "model/gpu/experts.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/head.h"
#include "model/gpu/kv_memory.h"
#include "model/gpu/kv_tables.h"
#include "model/gpu/recurrent.h"
#include "model/gpu/step.h"

namespace kvasir {

// A model with its weights on a device. All references must outlive those who use it.
struct GpuModel {
  const ModelConfig& config;
  const Weights& weights;
  const GpuWeights& sent;
  gpu::Device& device;
};

class GpuUnits {
 public:
  // `parts` and `kv` must outlive the units. They take no memory of the device before Allocate.
  GpuUnits(const GpuModel& model, std::span<const BoundPart> parts, GpuKvMemory& kv,
           const StepLimits& limits);
  ~GpuUnits();  // Waits until the device uses none of their memory.
  GpuUnits(const GpuUnits&) = delete;
  GpuUnits& operator=(const GpuUnits&) = delete;

  // Only one of these two may be called, once. Both are for sequences of up to so many positions.
  // Allocate also compiles the kernels, and MeasureBytes returns the device memory that it would take.
  Status Allocate(uint32_t positions);
  size_t MeasureBytes(uint32_t positions);

  // Sends the input, and begins the stream. The launches may have more rows than the batch.
  void BeginStep(const Batch& batch, uint32_t rows, uint32_t logits_rows);
  // Launches a part, whose result then waits in the stream.
  void Launch(GpuStream& stream, const BoundPart& part) const;

  GpuStep step;
  GpuKvTables tables;
  GpuAttention attention;
  GpuRecurrent recurrent;
  GpuFeedForward feed_forward;
  GpuExperts experts;
  GpuEmbedding embedding;
  GpuHead head;

 private:
  size_t LayOut(std::byte* base);

  gpu::Device::Memory scratch_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_UNITS_H_
