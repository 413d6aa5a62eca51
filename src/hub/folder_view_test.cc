#include "hub/folder_view.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <thread>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

Floats FloatsIn(const GgufTensor& tensor) {
  Floats values(tensor.rows() * tensor.cols());
  DequantizeRow(tensor.format, tensor.bytes, values);
  return values;
}

TEST(FolderView, ConvertsOnlyWhatItMustAndMatricesOnlyOnDemand) {
  TestTensors tensors;
  const Safetensor& matrix = tensors.AddCounting("a", {2, 3});
  const TensorView view(matrix);
  GgufMetadata metadata;
  metadata.Uint("key", 7);
  int releases = 0;
  const auto folder = FolderView::Create(metadata, {{"rope_freqs.weight", {1, 2}}},
                                         {{"blk.10.a.weight", view},
                                          {"blk.2.a.weight", view.Swap(0, 1)},
                                          {"blk.2.b.bias", view.Slice(1, 2)}},
                                         100, [&](auto) { ++releases; })
                          .value();
  const GgufFile& gguf = folder->gguf();
  std::string names;
  for (const GgufTensor& tensor : gguf.tensors())
    names += fmt::format("{}:{} ", tensor.name, tensor.cols());
  EXPECT_EQ(names, "rope_freqs.weight:2 blk.2.a.weight:2 blk.2.b.bias:1 blk.10.a.weight:3 ");
  EXPECT_EQ(gguf.FindUint("key").value_or(0), 7u);
  EXPECT_TRUE(gguf.FindTensor("blk.10.a.weight")->bytes.data() == matrix.bytes.data());
  EXPECT_EQ(FloatsIn(*gguf.FindTensor("blk.2.b.bias")), (Floats{2, 5}));
  EXPECT_TRUE(folder->converted().FindUnprepared("blk.10.a.weight") == nullptr);
  for (const int round : {1, 2}) {
    EXPECT_EQ(releases, round);
    folder->converted().Prepare("blk.2.a.weight");
    folder->converted().Prepare("blk.2.a.weight");
    EXPECT_EQ(FloatsIn(*gguf.FindTensor("blk.2.a.weight")), (Floats{0, 3, 1, 4, 2, 5}));
    folder->converted().Drop("blk.2.a.weight");
  }
}

// Marks the first and the last byte of each run of blocks, and counts the blocks.
class MarkingDecoder final : public TensorView::Decoder {
 public:
  void Decode(uint64_t, uint64_t, uint64_t count, std::byte* out) const override {
    out[0] = out[count * TraitsOf(WeightFormat::kMXFP4).block_bytes - 1] = std::byte{1};
    blocks += count;
  }
  void ReleaseSources(uint64_t, uint64_t, const TensorView::Release&) const override {}

  mutable std::atomic<uint64_t> blocks = 0;
};

TEST(FolderView, ThreadsShareTheSlicesOfAMatrixAndEachSeesAllOfIt) {
  const auto decoder = std::make_shared<MarkingDecoder>();
  const TensorView view(decoder, WeightFormat::kMXFP4, {3, 1 << 20});  // Four slices.
  const auto folder = FolderView::Create({}, {}, {{"a.weight", view}}, 0).value();
  const GgufTensor& tensor = folder->gguf().tensors()[0];
  EXPECT_EQ(tensor.cols(), 32u << 20);
  const auto prepare = [&] {
    folder->converted().Prepare("a.weight");
    EXPECT_EQ(decoder->blocks, 3u << 20);
    EXPECT_TRUE(tensor.bytes.front() == std::byte{1} && tensor.bytes.back() == std::byte{1});
  };
  std::thread others[] = {std::thread(prepare), std::thread(prepare)};
  prepare();
  for (std::thread& other : others) other.join();
}

TEST(FolderView, RefusesTensorsThatGgufCannotHave) {
  EXPECT_TRUE(Says(FolderView::Create({}, {{"a", {}}}, {}, 0).status(), "would have no values"));
  const TensorView wide(std::make_shared<MarkingDecoder>(), WeightFormat::kMXFP4, {2, 1 << 27});
  EXPECT_TRUE(Says(FolderView::Create({}, {}, {{"a.weight", wide}}, 0).status(), "is too large"));
}

}  // namespace
}  // namespace kvasir
