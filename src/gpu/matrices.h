// Brings matrices to a device, in the layout of gpu/product_params.h, and sizes their activations.
#ifndef KVASIR_GPU_MATRICES_H_
#define KVASIR_GPU_MATRICES_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/product_params.h"
#include "kernels/matmul/matmul.h"

namespace kvasir::gpu {

// All memory that kernels get is aligned like this.
inline constexpr size_t kAlignment = 256;

// The matrix that has the outputs of all `parts`, one after the other, and lies at `memory`. It takes
// MatrixBytes there. Each part begins with a new panel. REQUIRES: one format and width.
Matrix StackOf(std::span<const PackedMatrix> parts, std::byte* memory);
size_t MatrixBytes(const Matrix& matrix);

// Fills matrices from the CPU's panels, which pass through a buffer of the device.
class MatrixSender {
 public:
  static constexpr size_t kBufferBytes = size_t{16} << 20;

  // `device` must outlive the sender.
  static StatusOr<MatrixSender> Create(Device& device, std::span<const WeightFormat> formats);

  // Queues the work. REQUIRES: `to` is StackOf(parts), whose format Create has got.
  void Send(std::span<const PackedMatrix> parts, const Matrix& to);

 private:
  explicit MatrixSender(Device& device) : device_(&device) {}

  Device* device_;
  Device::Memory buffer_;
};

// Requires it from the device.
Kernel<EmbedParams> EmbedKernel(Device& device, WeightFormat format);

// The bytes of RowTiles::codes and RowTiles::scales for weights of a format.
struct RowTileBytes {
  size_t codes, scales;
};
RowTileBytes RowTileBytesOf(WeightFormat format, uint32_t rows, uint32_t columns);

RowTiles& TilesFor(InputForm form, Activations& activations);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_MATRICES_H_
