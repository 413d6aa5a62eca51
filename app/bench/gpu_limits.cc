#include "bench/gpu_limits.h"

#include <algorithm>
#include <vector>

#include "base/rng.h"
#include "io/terminal.h"
#include "kernels/matmul/matmul.h"
#include "model/scratch_layout.h"

namespace kvasir {
namespace {

constexpr uint32_t kBlocksPerMultiprocessor = 8;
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

// A GPU that multiplies zeros draws less power, and runs at a higher clock.
void FillWithNoise(gpu::Device& device, const gpu::Device::Memory& memory) {
  Rng rng(1);
  std::vector<uint8_t> noise(std::min<size_t>(memory.size(), 1 << 16));
  for (uint8_t& byte : noise) byte = static_cast<uint8_t>(rng.Below(256));
  device.Copy(memory.data(), noise.data(), noise.size());
  for (size_t done = noise.size(); done < memory.size(); done *= 2) {
    device.Copy(memory.data() + done, memory.data(), std::min(done, memory.size() - done));
  }
  device.Synchronize();
}

}  // namespace

StatusOr<MachineLimits> MeasureGpuLimits(gpu::Device& device, size_t read_bytes) {
  gpu::MeasureParams params = {};
  params.bytes = (read_bytes + 4095) / 4096 * 4096;
  const auto reads = device.Require<gpu::MeasureParams>("measure_reads");
  const auto products = device.Require<gpu::MeasureParams>("measure_products");
  KV_RETURN_IF_ERROR(device.CompileKernels());
  const gpu::Grid grid = {kBlocksPerMultiprocessor * device.multiprocessor_count(), 1, 8, 0};
  KV_ASSIGN_OR_RETURN(const gpu::Device::Memory data, device.Allocate(params.bytes));
  KV_ASSIGN_OR_RETURN(const gpu::Device::Memory out, device.Allocate(32 * sizeof(int32_t)));
  params.memory = reinterpret_cast<const uint8_t*>(data.data());
  params.out = reinterpret_cast<uint32_t*>(out.data());
  MachineLimits limits;
  for (int round = 0; round < 5; ++round) {
    const double seconds = SecondsOf(device, [&] { device.Launch(reads, grid, params); });
    limits.read_gb_s =
        std::max(limits.read_gb_s, static_cast<double>(params.bytes) / seconds * 1e-9);
  }
  for (params.rounds = 1;; params.rounds *= 2) {
    const double seconds = SecondsOf(device, [&] { device.Launch(products, grid, params); });
    const double macs = kMacsARound * grid.blocks_x * params.rounds;
    limits.int8_gmac_s = std::max(limits.int8_gmac_s, macs / seconds * 1e-9);
    if (seconds > kEnoughSeconds) return limits;
  }
}

StatusOr<GpuProduct> GpuProduct::Create(gpu::Device& device, WeightFormat format, uint32_t out_rows,
                                        uint32_t cols, uint32_t rows, size_t memory_bytes) {
  GpuProduct product(device, format, rows);
  KV_RETURN_IF_ERROR(device.CompileKernels());
  const PackedMatrix shape = {format, out_rows, cols};
  const size_t bytes = gpu::MatrixBytes(gpu::StackOf({&shape, 1}, nullptr));
  product.copies_.resize(std::max<size_t>(1, (memory_bytes + bytes - 1) / bytes));
  product.x_ = {.rows = rows, .columns = cols};
  const auto lay_out = [&](std::byte* base) {
    ScratchLayout layout(base, gpu::kAlignment);
    for (gpu::Matrix& copy : product.copies_)
      copy = gpu::StackOf({&shape, 1}, layout.Take<std::byte>(bytes));
    const gpu::RowTileBytes tiles = gpu::RowTileBytesOf(format, rows, cols);
    gpu::TilesFor(InputFormOf(format), product.x_) = {layout.Take<uint8_t>(tiles.codes),
                                                      layout.Take<uint8_t>(tiles.scales)};
    product.out_ = layout.Take<float>(size_t{rows} * shape.panel_count() * kPanelRows);
    return layout.used() + gpu::kSlackBytes;
  };
  KV_ASSIGN_OR_RETURN(product.memory_, device.Allocate(lay_out(nullptr)));
  lay_out(product.memory_.data());
  FillWithNoise(device, product.memory_);
  return product;
}

StatusOr<std::vector<double>> GpuProduct::Time(const gpu::Products::Variant& variant, int repeats) {
  device_->BeginRecording();
  for (const gpu::Matrix& copy : copies_) {
    products_.Launch(variant, copy, x_, out_, copy.panels * kPanelRows);
  }
  KV_ASSIGN_OR_RETURN(const gpu::Device::Graph graph, device_->EndRecording());
  device_->Launch(graph);
  std::vector<double> seconds(static_cast<size_t>(repeats));
  for (double& one : seconds) {
    one =
        SecondsOf(*device_, [&] { device_->Launch(graph); }) / static_cast<double>(copies_.size());
  }
  return seconds;
}

}  // namespace kvasir
