// The digests are those of Pillow 13's pixels. Pixels name cached KV, so they must be the same with
// every version of the libraries and on every processor.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <iterator>
#include <string>

#include "image/decode.h"
#include "image/resize.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;

uint32_t DigestOfPixels(const Image& image) {
  uint32_t hash = 0x811c9dc5;  // FNV-1a.
  for (const uint8_t byte : image.rgb) hash = (hash ^ byte) * 0x01000193;
  return hash;
}

std::string Seed(const std::string& name) {
  std::ifstream file("tests/fuzz/corpus/image/" + name, std::ios::binary);
  return {std::istreambuf_iterator<char>(file), {}};
}

constexpr struct {
  const char* name;
  ImageSize size;
  uint32_t digest;
} kSeeds[] = {
    {"cmyk_jpeg", {19, 17}, 0xdb6f0a40},        {"turned_jpeg", {17, 19}, 0xf5178513},
    {"progressive_jpeg", {19, 17}, 0x53563013}, {"palette_png", {17, 19}, 0x58c420a3},
    {"lossy_webp", {17, 19}, 0x6b633d63},       {"animated_webp", {19, 17}, 0xb4f47b11},
    {"animated_gif", {19, 17}, 0x6a0f7049},
};

TEST(Resize, GivesThePixelsOfPillow) {
  using enum ResizeFilter;
  constexpr struct {
    ResizeFilter filter;
    ImageSize from;
    ImageSize to;
    uint32_t digest;
  } kCases[] = {
      {kBilinear, {150, 101}, {64, 48}, 0x384b5e4d}, {kBilinear, {37, 91}, {128, 160}, 0x87e67c7b},
      {kBilinear, {450, 19}, {450, 32}, 0xac7eedb1}, {kBilinear, {1000, 3}, {7, 3}, 0xf86e6d50},
      {kBicubic, {150, 101}, {64, 48}, 0x7c535e8b},  {kBicubic, {37, 91}, {128, 160}, 0x7fb6ef6d},
      {kBicubic, {450, 19}, {450, 32}, 0x8ea91888},  {kBicubic, {1000, 3}, {7, 3}, 0xca5b9551},
      {kLanczos, {150, 101}, {64, 48}, 0x5e898f67},  {kLanczos, {37, 91}, {128, 160}, 0x8131b7a1},
      {kLanczos, {450, 19}, {450, 32}, 0x839eb531},  {kLanczos, {1000, 3}, {7, 3}, 0xe3293ca6},
  };
  for (const auto& [filter, from, to, digest] : kCases) {
    Image image(from);
    for (size_t i = 0; i < image.rgb.size(); ++i) image.rgb[i] = i * i / 7 + i * 13;
    EXPECT_EQ(DigestOfPixels(Resize(image, to, filter)), digest)
        << static_cast<int>(filter) << " from " << from.width;
  }
}

TEST(DecodeImage, GivesThePixelsOfPillow) {
  for (const auto& [name, size, digest] : kSeeds) {
    const StatusOr<Image> image = DecodeImage(Seed(name));
    ASSERT_TRUE(image.ok()) << name << image.status();
    EXPECT_EQ(image->size, size) << name;
    EXPECT_EQ(DigestOfPixels(*image), digest) << name;
  }
}

TEST(DecodeImage, AFileThatIsCutShortIsRefusedUnlessItHasAllPixels) {
  for (const auto& [name, size, digest] : kSeeds) {
    const std::string file = Seed(name);
    for (size_t bytes = 0; bytes < file.size(); ++bytes) {
      const StatusOr<Image> image = DecodeImage(file.substr(0, bytes));
      ASSERT_TRUE(!image.ok() || DigestOfPixels(*image) == digest) << name << " " << bytes;
    }
  }
}

TEST(ReadImageHeader, RefusesTooManyPixels) {
  std::string file = Seed("animated_gif");
  file.replace(6, 4, " N N");  // The width and the height: 0x4e20.
  EXPECT_THAT(std::string(MessageOf(ReadImageHeader(file).status())),
              HasSubstr("has 20000 x 20000 pixels"));
}

}  // namespace
}  // namespace kvasir
