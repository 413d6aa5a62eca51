#include "hub/tensor_decoders.h"

#include <gtest/gtest.h>

#include <cmath>
#include <utility>

#include "hub/tensors_for_test.h"
#include "kernels/weights/narrow_formats.h"

namespace kvasir {
namespace {

constexpr uint8_t kFp8One = 0x38;

// The scale of each value of a tensor of ones. The scales are 1, 2 and so on.
TensorView ScaledOnes(TestTensors& tensors, const TensorView::Shape& shape,
                      const TensorView::Shape& grid, uint32_t block_rows = 128,
                      uint32_t block_cols = 128) {
  size_t count = 1;
  for (const uint64_t size : shape) count *= size;
  return Fp8View(tensors.Add("w", "F8_E4M3", shape, std::vector<uint8_t>(count, kFp8One)),
                 tensors.AddCounting("s", grid, 1), {WeightFormat::kBF16, block_rows, block_cols});
}

TEST(Fp8View, CodesHaveTheValuesOfTheSpecification) {
  TestTensors tensors;
  const Safetensor& one = tensors.AddFloats("s", {}, {1});
  const auto values = [&](const char* type, const std::vector<uint8_t>& codes) {
    return ValuesOf(
        Fp8View(tensors.Add("w", type, {codes.size()}, codes), one, {WeightFormat::kF32}));
  };
  EXPECT_EQ(values("F8_E4M3", {0x00, 0x01, 0x07, 0x08, 0x39, 0x78, 0x7E, 0xFE}),
            (Floats{0, 0x1p-9f, 0x7p-9f, 0x1p-6f, 1.125f, 256, 448, -448}));
  EXPECT_EQ(values("F8_E5M2", {0x01, 0x3C, 0xFB}), (Floats{0x1p-16f, 1, -57344}));
  EXPECT_TRUE(std::isnan(values("F8_E4M3", {0xFF})[0]));
}

TEST(Fp8View, ProductsAreRoundedToTheModelsType) {
  TestTensors tensors;
  const Safetensor& ones = tensors.Add("w", "F8_E4M3", {2, 1}, {kFp8One, kFp8One});
  const Safetensor& ties = tensors.AddFloats("s", {2}, {0x1.01p0f, 0x1.03p0f});
  EXPECT_EQ(ValuesOf(Fp8View(ones, ties, {WeightFormat::kBF16})), (Floats{1, 0x1.04p0f}));
  EXPECT_EQ(ValuesOf(Fp8View(ones, ties, {WeightFormat::kF16})), (Floats{0x1.01p0f, 0x1.03p0f}));
  for (const char* type : {"F8_E8M0", "U8"}) {
    EXPECT_EQ(ValuesOf(Fp8View(ones, tensors.Add("s", type, {2, 1}, {120, 129}), {})),
              (Floats{0x1p-7f, 4}));
  }
}

TEST(Fp8View, EachValueGetsTheScaleOfItsMatrixRowOrBlock) {
  TestTensors tensors;
  const TensorView ragged = ScaledOnes(tensors, {3, 4}, {2, 2}, 2, 3);
  const std::pair<TensorView, Floats> cases[] = {
      {ScaledOnes(tensors, {2, 2}, {}), {1, 1, 1, 1}},
      {ScaledOnes(tensors, {2, 2}, {2}), {1, 1, 2, 2}},
      {ScaledOnes(tensors, {2, 2}, {2, 1}), {1, 1, 2, 2}},
      {ScaledOnes(tensors, {2, 2, 1}, {2}), {1, 1, 2, 2}},
      {ScaledOnes(tensors, {2, 4}, {1, 2}), {1, 1, 2, 2, 1, 1, 2, 2}},
      {ragged, {1, 1, 1, 2, 1, 1, 1, 2, 3, 3, 3, 4}},
      {ragged.Swap(0, 1), {1, 1, 3, 1, 1, 3, 1, 1, 3, 2, 2, 4}},
      {ragged.Reshape({6, 2}).Slice(1, 1), {1, 2, 1, 2, 3, 4}},
      {ScaledOnes(tensors, {2, 3, 1}, {2, 2, 1}, 2, 2), {1, 1, 2, 3, 3, 4}},
      {ScaledOnes(tensors, {2, 3, 1}, {2, 2, 1}, 2, 2).Swap(0, 1), {1, 3, 1, 3, 2, 4}}};
  for (const auto& [view, values] : cases) EXPECT_EQ(ValuesOf(view), values);
}

TEST(Fp8View, ScalesThatDoNotFitAreRefused) {
  TestTensors tensors;
  for (const TensorView::Shape& grid : {TensorView::Shape{2}, {3, 1}, {4, 4}, {8, 6}, {2, 4, 6}}) {
    EXPECT_TRUE(Says(ScaledOnes(tensors, {4, 6}, grid).problem(), "[4, 6] does not fit"));
  }
  EXPECT_TRUE(Says(ScaledOnes(tensors, {4, 2, 2}, {2, 1, 1}).problem(), "does not fit"));
  EXPECT_TRUE(Says(ScaledOnes(tensors, {4}, {4}).problem(), "does not fit"));
  EXPECT_TRUE(Says(ScaledOnes(tensors, {4, 6}, {0, 1}).problem(), "no scales"));
  const Safetensor& one = tensors.Add("w", "F8_E4M3", {1}, {kFp8One});
  EXPECT_TRUE(Says(Fp8View(one, one, {}).problem(), "'F8_E4M3' of its scales"));
}

TEST(Mxfp4View, NeighboursShareAByteWithTheFirstInItsLowHalf) {
  constexpr float kFp4[] = {0, 0.5f, 1, 1.5f, 2, 3, 4, 6, 0, -0.5f, -1, -1.5f, -2, -3, -4, -6};
  TestTensors tensors;
  std::vector<uint8_t> codes;
  Floats values;
  for (int i = 0; i < 32; ++i) {
    codes.push_back(static_cast<uint8_t>(i * 37 + 5));
    for (const int code : {codes.back() & 15, codes.back() >> 4})
      values.push_back(kFp4[code] * (i < 16 ? 0.25f : 2));
  }
  const Safetensor& blocks = tensors.Add("w", "U8", {2, 1, 16}, codes);
  const TensorView view = Mxfp4View(blocks, tensors.Add("s", "U8", {2, 1}, {125, 128}));
  EXPECT_EQ(ValuesOf(view), values);
  EXPECT_EQ(ValuesOf(view.Slice(0, 1)), Floats(values.begin() + 32, values.end()));
  EXPECT_TRUE(Says(view.Float32().problem(), "it is quantized"));
  EXPECT_TRUE(Says(Mxfp4View(blocks, tensors.Add("s", "U8", {1, 1}, {0})).problem(), "16 bytes"));
  EXPECT_TRUE(Says(Mxfp4View(blocks, tensors.AddCounting("s", {2, 1})).problem(), "'F32'"));
}

TEST(Nvfp4View, AValueIsItsCodeTimesTheScaleOfItsGroup) {
  constexpr float kFp4[] = {0, 0.5f, 1, 1.5f, 2, 3, 4, 6, 0, -0.5f, -1, -1.5f, -2, -3, -4, -6};
  constexpr float kScales[] = {1, 2, -1, 448, 0x1p-9f, 0, 1.5f, 0.5f};
  TestTensors tensors;
  std::vector<uint8_t> codes;
  Floats values;
  for (int i = 0; i < 64; ++i) {
    codes.push_back(static_cast<uint8_t>(i * 37 + 5));
    for (const int code : {codes.back() & 15, codes.back() >> 4})
      values.push_back(kFp4[code] * kScales[i / 8]);
  }
  const Safetensor& w = tensors.Add("w", "U8", {2, 1, 32}, codes);
  const Safetensor& scales =
      tensors.Add("s", "F8_E4M3", {2, 1, 4}, {0x38, 0x40, 0xB8, 0x7E, 1, 0, 0x3C, 0x30});
  EXPECT_EQ(ValuesOf(Nvfp4View(w, scales)), values);
  EXPECT_TRUE(Says(Nvfp4View(w, w).problem(), "every 4 scales"));
}

TEST(WidenedView, AReadMayBeginInsideANarrowBlock) {
  GgufTensor tensor;
  tensor.narrow = FindNarrowFormat(41);
  tensor.format = tensor.narrow->wide;
  tensor.dims[0] = 256;
  tensor.dims[1] = 2;
  tensor.dims[2] = tensor.dims[3] = 1;
  std::vector<uint8_t> blocks(size_t{4} * tensor.narrow->block_bytes);
  std::iota(blocks.begin(), blocks.end(), 30);
  tensor.bytes = std::as_bytes(std::span(blocks));
  Floats values(size_t{2} * 256);
  std::vector<std::byte> wide(FileRowBytes(tensor.format, 2 * 256));
  WidenBlocks(*tensor.narrow, tensor.bytes, wide);
  DequantizeRow(tensor.format, wide, values);
  EXPECT_EQ(ValuesOf(WidenedView(tensor)), values);
}

}  // namespace
}  // namespace kvasir
