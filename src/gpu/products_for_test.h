// Products on a device against the CPU's, bit by bit.
#ifndef KVASIR_GPU_PRODUCTS_FOR_TEST_H_
#define KVASIR_GPU_PRODUCTS_FOR_TEST_H_

#include <gtest/gtest.h>

#include <bit>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "gpu/device_for_test.h"
#include "gpu/products.h"
#include "kernels/matmul/layout.h"
#include "kernels/matmul/matmul.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir::gpu {

inline constexpr uint32_t kOtherRows = 24;  // Outputs of the second matrix of a launch.

struct Matrix {
  HugeBuffer bytes;
  PackedMatrix packed;
};

inline Matrix RandomMatrix(WeightFormat format, uint32_t rows, uint32_t cols, Rng& rng) {
  const std::vector<std::byte> file = RandomFile(format, rows, cols, Scales::kOrdinary, rng);
  Matrix matrix;
  matrix.packed = {format, rows, cols, nullptr};
  const uint32_t panels = matrix.packed.panel_count();
  matrix.bytes = *HugeBuffer::Allocate(panels * PackedPanelBytes(format, cols));
  PackPanels(format, file, rows, cols, 0, panels, matrix.bytes.bytes());
  matrix.packed.bytes = matrix.bytes.data();
  return matrix;
}

// Activations as floats, and as the records of the CPU and of the GPU.
struct Rows {
  std::vector<float> values;
  HugeBuffer cpu_records;
  std::vector<std::byte> gpu_records;
};

inline Rows RandomRows(uint32_t rows, uint32_t cols, Rng& rng) {
  Rows all;
  all.values.resize(size_t{rows} * cols);
  for (float& value : all.values) value = rng.Normal();
  all.cpu_records = *HugeBuffer::Allocate(ActivationBytes(rows, cols));
  const size_t row_bytes = size_t{cols} / kActivationBlock * matmul::kRecordBytes;
  all.gpu_records.resize(rows * row_bytes);
  for (uint32_t r = 0; r < rows; ++r) {
    const float* const row = &all.values[size_t{r} * cols];
    QuantizeRow({row, cols}, r, {rows, cols, all.values.data(), all.cpu_records.data()});
    matmul::kScalarKernels.quantize_row(
        row, cols / kActivationBlock, matmul::kRecordBytes,
        reinterpret_cast<unsigned char*>(&all.gpu_records[r * row_bytes]));
  }
  return all;
}

// One launch, with a matrix of `out_rows` outputs and a second one.
inline void CompareProducts(Device& device, WeightFormat format, uint32_t out_rows, uint32_t cols,
                            uint32_t rows, Rng& rng) {
  SCOPED_TRACE(testing::Message() << TraitsOf(format).name << " " << out_rows << " x " << cols
                                  << ", " << rows << " rows");
  const Matrix matrices[] = {RandomMatrix(format, out_rows, cols, rng),
                             RandomMatrix(format, kOtherRows, cols, rng)};
  const Rows x = RandomRows(rows, cols, rng);
  const uint32_t width = out_rows + kOtherRows;
  std::vector<float> expected(size_t{rows} * width, 0.5f);
  const Device::Memory out = OnDevice(device, std::as_bytes(std::span(expected)));
  const Device::Memory records = OnDevice(device, x.gpu_records);
  const Device::Memory values = OnDevice(device, std::as_bytes(std::span(x.values)));
  std::vector<Device::Memory> weights;
  ProductParams params = {};
  for (size_t i = 0; i < std::size(matrices); ++i) {
    const PackedMatrix& matrix = matrices[i].packed;
    MatMulPanels(matrix, {rows, cols, x.values.data(), x.cpu_records.data()}, 0,
                 matrix.panel_count(), Store::kAdd, &expected[i * out_rows], width);
    weights.push_back(OnDevice(device, matrices[i].bytes.bytes()));
    params.matrix[i] = {reinterpret_cast<const unsigned char*>(weights.back().data()),
                        reinterpret_cast<float*>(out.data()) + i * out_rows, width, matrix.rows,
                        matrix.panel_count()};
  }
  params.panel_bytes = PackedPanelBytes(format, cols);
  params.records = reinterpret_cast<const unsigned char*>(records.data());
  params.values = reinterpret_cast<const float*>(values.data());
  params.blocks = cols / kActivationBlock;
  params.rows = rows;
  params.add = 1;
  LaunchProducts(device, format, params);
  std::vector<float> got(expected.size());
  device.Copy(got.data(), out.data(), out.size());
  device.Synchronize();
  size_t differ = 0;
  for (size_t i = 0; i < got.size(); ++i) {
    differ += std::bit_cast<uint32_t>(got[i]) != std::bit_cast<uint32_t>(expected[i]) ? 1 : 0;
  }
  EXPECT_EQ(differ, 0u) << "of " << got.size();
}

// Runs every kernel of every weight format.
inline void CompareAllProducts(Device& device) {
  Rng rng(3);
  for (int i = 0; i < kWeightFormatCount; ++i) {
    const WeightFormat format = static_cast<WeightFormat>(i);
    if (format == WeightFormat::kR8) continue;  // CPUs only.
    const bool wide = TraitsOf(format).block_values == 256;
    // An odd number of 32-blocks, and more than two chunks, where the format has such.
    const uint32_t cols = WholeBlocks(format, 2144);
    for (const uint32_t rows : {1u, 3u, 8u, 37u})
      CompareProducts(device, format, 40, cols, rows, rng);
    CompareProducts(device, format, 150, WholeBlocks(format, 32), 9, rng);
    // Enough blocks for `many_rows`; the smaller products use `some_rows`.
    const uint32_t outputs = device.multiprocessor_count() / 2 * kManyPanels * kPanelRows + 22;
    CompareProducts(device, format, outputs, wide ? 512 : WholeBlocks(format, 96), 37, rng);
  }
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PRODUCTS_FOR_TEST_H_
