// GpuProjection: one matrix on a device, which multiplies rows of the host. Draft heads use it.
// Thread: that of the device.
#ifndef KVASIR_MODEL_GPU_PROJECTION_H_
#define KVASIR_MODEL_GPU_PROJECTION_H_

#include <cstddef>
#include <cstdint>
#include <memory>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/products.h"
#include "gpu/row_params.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

class GpuProjection {
 public:
  // `sent` is the device's copy of `matrix`; if it is null, this makes one. It and `device` must
  // outlive the result.
  static StatusOr<std::unique_ptr<GpuProjection>> Create(const PackedMatrix& matrix,
                                                         const gpu::Matrix* sent, uint32_t max_rows,
                                                         gpu::Device& device);

  // Memory of the host: [max_rows][columns], and [max_rows][stride()].
  float* inputs() const { return reinterpret_cast<float*>(host_inputs_.data()); }
  float* results() const { return reinterpret_cast<float*>(host_results_.data()); }
  uint32_t stride() const { return matrix_.panels * gpu::kPanelOutputs; }

  // Returns when results() has the products of the first rows of inputs().
  void Apply(uint32_t rows);

 private:
  GpuProjection(gpu::Device& device, WeightFormat format, uint32_t max_rows);

  gpu::Device& device_;
  const gpu::Products products_;
  const gpu::Kernel<gpu::NormalizeParams> convert_;
  gpu::Device::Memory memory_, host_inputs_, host_results_;
  gpu::Matrix matrix_;
  gpu::Activations x_;
  float* inputs_ = nullptr;
  float* results_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_PROJECTION_H_
