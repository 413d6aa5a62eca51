// Measures the limits of a GPU and the speed of its products, for `kvasir bench`.
#ifndef KVASIR_APP_BENCH_GPU_LIMITS_H_
#define KVASIR_APP_BENCH_GPU_LIMITS_H_

#include <cstddef>
#include <span>
#include <vector>

#include "base/status.h"
#include "bench/machine_limits.h"
#include "gpu/device.h"
#include "gpu/matrices.h"
#include "gpu/products.h"
#include "kernels/weights/format.h"

namespace kvasir {

// Reading `read_bytes` of memory, and int8 products on the tensor cores; fp32_gmac_s stays 0.
StatusOr<MachineLimits> MeasureGpuLimits(gpu::Device& device, size_t read_bytes);

// Products of `rows` activation rows with copies of one matrix [out_rows, cols] in turn.
class GpuProduct {
 public:
  // As many copies as fill `memory_bytes`, at least one. Their values are arbitrary.
  static StatusOr<GpuProduct> Create(gpu::Device& device, WeightFormat format, uint32_t out_rows,
                                     uint32_t cols, uint32_t rows, size_t memory_bytes);

  std::span<const gpu::Products::Variant> variants() const { return products_.variants(); }
  const gpu::Products::Variant& chosen() const { return products_.Choose(copies_[0], x_.rows); }
  // The seconds of one product, in each of `repeats` graphs that go through all copies.
  StatusOr<std::vector<double>> Time(const gpu::Products::Variant& variant, int repeats);
  size_t matrix_bytes() const { return gpu::MatrixBytes(copies_[0]); }

 private:
  GpuProduct(gpu::Device& device, WeightFormat format, uint32_t rows)
      : device_(&device), products_(device, format, rows) {}

  gpu::Device* device_;
  gpu::Products products_;
  gpu::Device::Memory memory_;
  std::vector<gpu::Matrix> copies_;
  gpu::Activations x_;
  float* out_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_GPU_LIMITS_H_
