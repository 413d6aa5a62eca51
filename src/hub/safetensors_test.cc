#include "hub/safetensors.h"

#include <gtest/gtest.h>

#include <cstring>
#include <string>
#include <utility>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

std::string SafetensorsFile(const std::string& header, size_t data_bytes) {
  const uint64_t size = header.size();
  std::string file(sizeof(size), '\0');
  std::memcpy(file.data(), &size, sizeof(size));
  return file + header + std::string(data_bytes, 'x');
}

// From a copy of the exact size, so that the address sanitizer sees a read beyond it.
Status SafetensorsStatus(std::string_view file) {
  const std::vector<char> copy(file.begin(), file.end());
  return ReadSafetensors("f", std::as_bytes(std::span(copy))).status();
}

constexpr const char* kTwoTensors =
    R"({"__metadata__": {"format": "pt"},
        "a": {"dtype": "F8_E4M3", "shape": [], "data_offsets": [12, 13]},
        "b": {"dtype": "BF16", "shape": [2, 3], "data_offsets": [0, 12]}})";

TEST(Safetensors, TensorsComeInTheOrderOfTheirData) {
  const std::string file = SafetensorsFile(kTwoTensors, 13);
  const auto tensors = ReadSafetensors("f", std::as_bytes(std::span(file))).value();
  ASSERT_EQ(tensors.size(), 2u);
  EXPECT_EQ(tensors[0].name, "b");
  EXPECT_TRUE(tensors[0].format == WeightFormat::kBF16);
  EXPECT_EQ(tensors[0].shape, (TensorView::Shape{2, 3}));
  EXPECT_EQ(tensors[1].type, "F8_E4M3");
  EXPECT_FALSE(tensors[1].format.has_value());
  EXPECT_TRUE(tensors[1].bytes.data() == reinterpret_cast<const std::byte*>(&file.back()));
}

TEST(Safetensors, AFileThatEndsAtAnyOtherByteIsRefused) {
  const std::string file = SafetensorsFile(kTwoTensors, 13);
  for (size_t size = 0; size < file.size(); ++size) {
    EXPECT_TRUE(Says(SafetensorsStatus(file.substr(0, size)),
                     size <= 8 ? "is not a safetensors file" : "is the download complete?"));
  }
  EXPECT_TRUE(Says(SafetensorsStatus(file + "x"), "1 byte at its end outside all tensors"));
}

TEST(Safetensors, EachDefectOfAnEntryIsNamed) {
  const std::pair<const char*, const char*> cases[] = {
      {R"("shape": [2], "data_offsets": [0, 8])", "'a.dtype' is missing"},
      {R"("dtype": "F32", "data_offsets": [0, 8])", "'a.shape' is missing"},
      {R"("dtype": "F32", "shape": [-2], "data_offsets": [0, 8])", "whole numbers"},
      {R"("dtype": "F32", "shape": [3], "data_offsets": [0, 8])", "does not fit 8 bytes"},
      {R"("dtype": "U8", "shape": [9], "data_offsets": [0, 8])", "does not fit 8 bytes"},
      {R"("dtype": "F8_E4M3", "shape": [9], "data_offsets": [0, 8])", "does not fit 8 bytes"},
      {R"("dtype": "F32", "shape": [1073741824, 1073741824, 4], "data_offsets": [0, 0])",
       "does not fit"},
      {R"("dtype": "F32", "shape": [1, 1, 1, 1, 1, 1, 1, 1, 2], "data_offsets": [0, 8])",
       "more than 8"},
      {R"("dtype": "F32", "shape": [2], "data_offsets": [8, 0])", "not a begin and an end"},
      {R"("dtype": "F32", "shape": [2], "data_offsets": [-8, 0])", "not a begin and an end"},
      {R"("dtype": "F32", "shape": [1], "data_offsets": [4, 8])", "begins at 4, but"},
      {R"("dtype": "F32", "shape": [2], "data_offsets": [0, 8]},
          "b": {"dtype": "F32", "shape": [1], "data_offsets": [4, 8])",
       "before it ends at 8"},
      {R"("dtype": F32)", "f: header: line 1, column 17"}};
  for (const auto& [entry, part] : cases) {
    EXPECT_TRUE(Says(
        SafetensorsStatus(SafetensorsFile(fmt::format(R"({{"a": {{{}}}}})", entry), 8)), part));
  }
}

TEST(ShardIndex, NamesOnlyFilesInItsFolder) {
  const auto index = [](std::string_view file) {
    return ReadShardIndex(fmt::format(R"({{"weight_map": {{"a": {}}}}})", file));
  };
  EXPECT_EQ(index(R"("one.safetensors")").value().at("a"), "one.safetensors");
  for (const char* file :
       {R"("../x")", R"("/x")", R"("..")", R"("a\\b")", R"("a\u0000")", R"("")", "7"}) {
    EXPECT_TRUE(Says(index(file).status(), "is not the name of a file in this folder"));
  }
  EXPECT_TRUE(Says(ReadShardIndex("{}").status(), "lists no tensors"));
}

}  // namespace
}  // namespace kvasir
