// GpuWeights: a model's weights on a device, for any number of runners.
//
// Matrices that multiply the same rows form a stack, whose outputs lie side by side, each in whole
// panels. Its neighbours of one format become one matrix of the device, so that one launch computes them.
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

// A stack on the host. With experts, `matrices` has as many for each of them in turn.
struct HostStack {
  std::vector<PackedMatrix> matrices;
  uint32_t expert_count = 0;

  std::span<const PackedMatrix> of(uint32_t expert) const;  // Expert 0 if it has none.
  uint32_t outputs() const;
};

// All that a step multiplies. `weights` may be an outline.
std::vector<HostStack> MultipliedStacks(const ModelConfig& config, const Weights& weights);
// One of their matrices for each of their formats.
std::vector<PackedMatrix> FirstOfEachFormat(const ModelConfig& config, const Weights& weights);

class GpuWeights {
 public:
  struct Stack {
    std::vector<gpu::Matrix> matrices;
    uint32_t outputs = 0;

    uint32_t columns() const { return matrices.front().columns; }
  };

  // Afterwards the device needs none of the memory of `weights`. `device` must outlive the result.
  // REQUIRES: CheckGpuSupport(config) succeeds.
  static StatusOr<GpuWeights> Send(const ModelConfig& config, const Weights& weights,
                                   gpu::Device& device);
  // The device memory that Send takes. `weights` may be an outline.
  static size_t Bytes(const ModelConfig& config, const Weights& weights);

  // The stack that has this matrix of the weights.
  const Stack& stack(const PackedMatrix& member) const {
    return stacks_[indices_.at(member.bytes)];
  }
  // The copy of one of their vectors; null for an empty one. Convolutions are ordered by tap.
  const float* vector(std::span<const float> own) const {
    return own.empty() ? nullptr : vectors_.at(own.data());
  }

 private:
  gpu::Device::Memory memory_;
  std::vector<Stack> stacks_;
  std::map<const std::byte*, size_t> indices_;
  std::map<const float*, const float*> vectors_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_WEIGHTS_H_
