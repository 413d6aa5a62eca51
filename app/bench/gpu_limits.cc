#include "bench/gpu_limits.h"

#include <algorithm>
#include <vector>

#include "gpu/products.h"
#include "io/terminal.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {
namespace {

constexpr uint32_t kBlocks = 1024;                     // More than any GPU runs at once.
constexpr double kEnoughSeconds = 0.002;               // A launch costs some microseconds.
constexpr double kMacsARound = 8.0 * 8 * 16 * 8 * 32;  // Warps, instructions, and the work of one.

template <typename Work>
double SecondsOf(gpu::Device& device, Work&& work) {
  device.Synchronize();
  const double start = NowSeconds();
  work();
  device.Synchronize();
  return NowSeconds() - start;
}

}  // namespace

StatusOr<MachineLimits> MeasureGpuLimits(gpu::Device& device, size_t read_bytes) {
  gpu::MeasureParams params = {};
  params.bytes = read_bytes / 1024 * 1024;
  params.blocks = kBlocks;
  KV_ASSIGN_OR_RETURN(const gpu::Device::Memory data, device.Allocate(params.bytes));
  KV_ASSIGN_OR_RETURN(const gpu::Device::Memory out, device.Allocate(32 * sizeof(int32_t)));
  params.data = reinterpret_cast<const char*>(data.data());
  params.out = reinterpret_cast<int32_t*>(out.data());
  MachineLimits limits;
  for (int round = 0; round < 5; ++round) {
    const double seconds =
        SecondsOf(device, [&] { device.Launch(gpu::KernelId::measure_reads, kBlocks, 1, params); });
    limits.read_gb_s =
        std::max(limits.read_gb_s, static_cast<double>(params.bytes) / seconds * 1e-9);
  }
  for (params.rounds = 1;; params.rounds *= 2) {
    const double seconds = SecondsOf(
        device, [&] { device.Launch(gpu::KernelId::measure_products, kBlocks, 1, params); });
    const double macs = kMacsARound * kBlocks * params.rounds;
    limits.int8_gmac_s = std::max(limits.int8_gmac_s, macs / seconds * 1e-9);
    if (seconds > kEnoughSeconds) return limits;
  }
}

StatusOr<GpuProduct> GpuProduct::Create(gpu::Device& device, WeightFormat format, uint32_t out_rows,
                                        uint32_t cols, uint32_t rows, size_t memory_bytes) {
  GpuProduct product(device);
  product.format_ = format;
  const uint32_t panels = (out_rows + kPanelRows - 1) / kPanelRows;
  gpu::ProductParams& params = product.params_;
  params.panel_bytes = PackedPanelBytes(format, cols);
  params.blocks = cols / kActivationBlock;
  params.rows = rows;
  product.matrix_bytes_ = panels * params.panel_bytes;
  product.copies_ =
      std::max<size_t>(1, (memory_bytes + product.matrix_bytes_ - 1) / product.matrix_bytes_);
  KV_ASSIGN_OR_RETURN(product.weights_, device.Allocate(product.copies_ * product.matrix_bytes_));
  KV_ASSIGN_OR_RETURN(product.activations_, device.Allocate(size_t{rows} * cols * sizeof(float)));
  KV_ASSIGN_OR_RETURN(product.out_, device.Allocate(size_t{rows} * out_rows * sizeof(float)));
  params.matrix[0] = {nullptr, reinterpret_cast<float*>(product.out_.data()), out_rows, out_rows,
                      panels};
  params.records = reinterpret_cast<const unsigned char*>(product.activations_.data());
  params.values = reinterpret_cast<const float*>(product.activations_.data());
  return product;
}

double GpuProduct::Time(size_t count) {
  return SecondsOf(*device_, [&] {
    for (size_t i = 0; i < count; ++i, next_ = (next_ + 1) % copies_) {
      params_.matrix[0].weights =
          reinterpret_cast<const unsigned char*>(weights_.data()) + next_ * matrix_bytes_;
      gpu::LaunchProducts(*device_, format_, params_);
    }
  });
}

}  // namespace kvasir
