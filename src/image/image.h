// Image: a picture as people see it, in 8-bit RGB. decode.h makes one from a file.
#ifndef KVASIR_IMAGE_IMAGE_H_
#define KVASIR_IMAGE_IMAGE_H_

#include <cstddef>
#include <cstdint>
#include <vector>

namespace kvasir {

struct ImageSize {
  int width = 0;
  int height = 0;

  int64_t pixel_count() const { return int64_t{width} * height; }
  bool operator==(const ImageSize&) const = default;
};

struct Image {
  static constexpr int kChannels = 3;

  Image() = default;
  // A black image.
  explicit Image(ImageSize of) : size(of), rgb(of.pixel_count() * kChannels) {}

  uint8_t* pixel(int x, int y) { return &rgb[(size_t{1} * y * size.width + x) * kChannels]; }
  const uint8_t* pixel(int x, int y) const {
    return &rgb[(size_t{1} * y * size.width + x) * kChannels];
  }
  bool operator==(const Image&) const = default;

  ImageSize size;
  std::vector<uint8_t> rgb;  // Line by line from the top, without padding.
};

}  // namespace kvasir

#endif  // KVASIR_IMAGE_IMAGE_H_
