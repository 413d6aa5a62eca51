// GpuWeights: a model's weights on a device, for any number of runners.
//
// Matrices that multiply the same rows form a stack, whose outputs lie side by side. Its neighbours
// of one format become one matrix of the device, so that one launch computes them.
// Thread: immutable.
#ifndef KVASIR_MODEL_GPU_WEIGHTS_H_
#define KVASIR_MODEL_GPU_WEIGHTS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/product_params.h"
#include "model/config/model_config.h"
#include "model/weights.h"

namespace kvasir {

// The stacks of a part: those of its input, and that of its result.
std::vector<std::vector<PackedMatrix>> StacksOf(const BoundPart& part);

class GpuWeights {
 public:
  using Stack = std::vector<gpu::Matrix>;

  // Afterwards the device needs none of the memory of `weights`. `device` must outlive the result.
  // REQUIRES: CheckGpuSupport(config) succeeds.
  static StatusOr<GpuWeights> Send(const ModelConfig& config, const Weights& weights,
                                   gpu::Device& device);
  // The device memory that Send takes. `weights` may be an outline.
  static size_t Bytes(const ModelConfig& config, const Weights& weights);

  // The stack that begins with this matrix of the weights.
  const Stack& stack(const PackedMatrix& first) const { return stacks_.at(first.bytes); }
  // The copy of one of their vectors; null for an empty one.
  const float* vector(std::span<const float> own) const {
    return own.empty() ? nullptr : vectors_.at(own.data());
  }

 private:
  gpu::Device::Memory memory_;
  std::map<const std::byte*, Stack> stacks_;
  std::map<const float*, const float*> vectors_;
};

// One of the matrices that a step multiplies for each of their formats. `weights` may be an outline.
std::vector<PackedMatrix> FirstOfEachFormat(const ModelConfig& config, const Weights& weights);

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_WEIGHTS_H_
