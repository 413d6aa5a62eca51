#include "hub/tensor_view.h"

#include <gtest/gtest.h>

#include <utility>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

TEST(TensorView, OperationsOrderValuesAsNumPyDoes) {
  TestTensors tensors;
  const TensorView a(tensors.AddCounting("a", {2, 3}));
  const TensorView b(tensors.AddCounting("b", {2, 3}, 10));
  const std::pair<TensorView, Floats> cases[] = {
      {a.Swap(0, 1), {0, 3, 1, 4, 2, 5}},
      {a.Slice(1, 1), {1, 2, 4, 5}},
      {a.Slice(1, 2, 1), {2, 5}},
      {a.Slice(0, 1).Reshape({3, 1}).Slice(0, 1), {4, 5}},
      {a.Reshape({kRest, 2}).Swap(0, 1).Reshape({6}), {0, 2, 4, 1, 3, 5}},
      {TensorView::Concat({b.Slice(0, 1), a}), {13, 14, 15, 0, 1, 2, 3, 4, 5}},
      {TensorView::Stack({a.Slice(1, 0, 1), b.Slice(1, 2)}), {0, 3, 12, 15}},
      {a.Swap(0, 1).Map([](float value) { return -value - 1; }), {-1, -4, -2, -5, -3, -6}}};
  for (const auto& [view, values] : cases) EXPECT_EQ(ValuesOf(view), values);
  EXPECT_EQ(TensorView::Stack({a, b, a, b}).shape(), (TensorView::Shape{4, 2, 3}));
}

TEST(TensorView, HalvesKeepTheirFormatUntilFloatsAreAskedFor) {
  TestTensors tensors;
  const TensorView view =
      TensorView(tensors.Add("a", "BF16", {2, 2}, {0x80, 0x3F, 0, 0x40, 0x40, 0x40, 0x80, 0x40}))
          .Swap(0, 1);
  EXPECT_EQ(view.byte_count(), 8u);
  EXPECT_EQ(view.Float32().byte_count(), 16u);
  EXPECT_EQ(ValuesOf(view), (Floats{1, 3, 2, 4}));
  EXPECT_EQ(ValuesOf(view.Float32()), ValuesOf(view));
}

TEST(TensorView, OnlyUnchangedAlignedBytesAreUsedInPlace) {
  TestTensors tensors;
  Safetensor tensor = tensors.AddCounting("a", {2, 3});
  const TensorView view(tensor);
  EXPECT_TRUE(view.Slice(0, 1).InPlace().data() == tensor.bytes.data() + 12);
  EXPECT_TRUE(view.Slice(1, 1).InPlace().empty());
  EXPECT_TRUE(view.Swap(0, 1).InPlace().empty());
  tensor.shape = {5};
  tensor.bytes = tensor.bytes.subspan(1, 20);
  EXPECT_TRUE(TensorView(tensor).InPlace().empty());
}

TEST(TensorView, ReleasesThePartThatItHasRead) {
  TestTensors tensors;
  const Safetensor& tensor = tensors.AddCounting("a", {4, 4});
  std::span<const std::byte> released;
  std::byte out[12];
  TensorView(tensor).Slice(1, 2).Read(4, out, [&](auto range) { released = range; });
  EXPECT_EQ(released.data() - tensor.bytes.data(), 3 * 4);
  EXPECT_EQ(released.size(), 5u * 4);
}

TEST(TensorView, AnOperationThatDoesNotFitGivesAProblemThatStays) {
  TestTensors tensors;
  const TensorView a(tensors.AddCounting("a", {2, 3}));
  const std::pair<TensorView, const char*> cases[] = {
      {a.Reshape({4, kRest}), "[2, 3] cannot be divided"},
      {a.Reshape({0, kRest}), "cannot be divided"},
      {a.Reshape({kRest, kRest}), "cannot be divided"},
      {a.Reshape({3}), "cannot be divided"},
      {a.Slice(1, 3), "too small in dimension 1"},
      {a.Slice(0, 1, 2), "too small in dimension 0"},
      {a.Slice(2, 0), "too small in dimension 2"},
      {a.Swap(0, 2), "too few dimensions"},
      {a.Swap(0, 1).Reshape({2, 3}).Slice(0, 1), "too small"},
      {TensorView::Concat({a, a.Swap(0, 1)}), "the tensors that it joins"},
      {TensorView(tensors.Add("b", "I32", {1}, {0, 0, 0, 0})),
       "'I32' is not supported; use a GGUF"},
      {TensorView(tensors.Add("c", "F32", {0, 3}, {})), "no values"}};
  for (const auto& [view, part] : cases) {
    EXPECT_TRUE(Says(view.Reshape({kRest, 1}).Swap(0, 1).Slice(0, 0).Float32().problem(), part));
  }
}

}  // namespace
}  // namespace kvasir
