// Products and embeddings on the GPU against the CPU's, bit by bit, for every format and tiling.
#include <gtest/gtest.h>

#include <limits>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "gpu/device_for_test.h"
#include "gpu/product_check.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir::gpu {
namespace {

class GpuMatMul : public testing::TestWithParam<int> {
 protected:
  static WeightFormat format() { return static_cast<WeightFormat>(GetParam()); }

  PackedMatrix RandomMatrix(uint32_t outputs, uint32_t columns, Scales scales = Scales::kOrdinary) {
    PackedMatrix matrix = {format(), outputs, WholeBlocks(format(), columns)};
    bytes_ = HugeBuffer::Allocate(PackedBytes(matrix)).value();
    PackPanels(format(), RandomFile(format(), outputs, matrix.cols, scales, rng_), outputs,
               matrix.cols, 0, matrix.panel_count(), bytes_.bytes().first(PackedBytes(matrix)));
    matrix.bytes = bytes_.data();
    return matrix;
  }

  std::vector<float> RandomRows(uint32_t rows, uint32_t columns) {
    std::vector<float> x(size_t{rows} * columns);
    for (float& value : x) value = rng_.Normal();
    return x;
  }

  Status Check(const PackedMatrix& matrix, std::span<const float> x) {
    return CheckProducts(trial_, Products(*device_, format(), 512), matrix, x);
  }

  Rng rng_{3};
  HugeBuffer bytes_;
  const std::unique_ptr<Device> device_ = DeviceForTest();
  KernelTrial trial_{*device_};
};

TEST_P(GpuMatMul, GivesTheCpusBitsInEveryTiling) {
  struct Size {
    uint32_t outputs, columns, rows;
  };
  // Less than a tile; more slabs than any ring has slots; more than the largest tile.
  for (const auto [outputs, columns, rows] : {Size{5, 32, 1}, {24, 2400, 3}, {150, 448, 131}}) {
    const PackedMatrix matrix = RandomMatrix(outputs, columns);
    EXPECT_EQ(Check(matrix, RandomRows(rows, matrix.cols)), OkStatus()) << outputs << " outputs";
  }
}

TEST_P(GpuMatMul, GivesTheCpusBitsForExtremeValues) {
  for (const Scales scales : {Scales::kSubnormal, Scales::kLarge, Scales::kZero}) {
    const PackedMatrix matrix = RandomMatrix(16, 320, scales);
    std::vector<float> x = RandomRows(6, matrix.cols);
    const auto row = [&](size_t index) {
      return std::span(x).subspan(index * matrix.cols, matrix.cols);
    };
    std::ranges::fill(row(0), 0.0F);
    std::ranges::fill(row(1).first(32), -0.0F);
    for (float& value : row(2).first(256)) value *= 1e-33F;
    row(3)[70] = std::numeric_limits<float>::infinity();
    row(4)[300] = std::numeric_limits<float>::quiet_NaN();
    EXPECT_EQ(Check(matrix, x), OkStatus()) << static_cast<int>(scales);
  }
}

TEST_P(GpuMatMul, LooksUpTheCpusEmbeddings) {
  for (const Scales scales : {Scales::kOrdinary, Scales::kSubnormal, Scales::kZero}) {
    EXPECT_EQ(CheckEmbeddings(trial_, RandomMatrix(21, 448, scales)), OkStatus())
        << static_cast<int>(scales);
  }
}

INSTANTIATE_TEST_SUITE_P(Formats, GpuMatMul, testing::Range(0, kWeightFormatCount),
                         [](const auto& test) {
                           return std::string(kWeightFormats[test.param].name);
                         });

}  // namespace
}  // namespace kvasir::gpu
