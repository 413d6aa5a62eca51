#include "image/canvas.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

// 1 to 8. The data is a TIFF file, whose first directory has entries of 12 bytes.
int OrientationOf(std::string_view exif) {
  constexpr uint32_t kOrientationTag = 0x0112;
  if (exif.starts_with("Exif")) exif.remove_prefix(std::min<size_t>(6, exif.size()));
  const bool big_endian = exif.starts_with("MM");
  if (!big_endian && !exif.starts_with("II")) return 1;
  const auto number = [&](size_t at, size_t bytes) {
    uint32_t value = 0;
    for (size_t i = 0; i < bytes && at + bytes <= exif.size(); ++i) {
      value = value << 8 | static_cast<uint8_t>(exif[at + (big_endian ? i : bytes - 1 - i)]);
    }
    return value;
  };
  const size_t directory = number(4, 4);
  for (size_t i = 0; i < number(directory, 2); ++i) {
    const size_t entry = directory + 2 + 12 * i;
    if (number(entry, 2) != kOrientationTag) continue;
    const uint32_t orientation = number(entry + 8, 2);
    return orientation >= 1 && orientation <= 8 ? static_cast<int>(orientation) : 1;
  }
  return 1;
}

bool IsTransposed(int orientation) { return orientation >= 5; }

}  // namespace

bool Canvas::Begin(ImageSize stored, std::string_view exif, size_t decoder_bytes) {
  if (stored.pixel_count() == 0) {
    status_ = InvalidArgument("has no pixels");
  } else if (stored.pixel_count() > kMaxImagePixels ||
             std::max(stored.width, stored.height) > kMaxImageSide) {
    status_ = InvalidArgument(
        "has {} x {} pixels, but the limits are {} million in all and {} on a side; make it "
        "smaller",
        stored.width, stored.height, kMaxImagePixels / 1'000'000, kMaxImageSide);
  }
  if (!status_.ok()) return false;
  stored_ = stored;
  orientation_ = OrientationOf(exif);
  header_.size = IsTransposed(orientation_) ? ImageSize{stored.height, stored.width} : stored;
  header_.decoding_bytes = stored.pixel_count() * Image::kChannels + decoder_bytes;
  if (!wants_pixels_) return false;
  image_.size = header_.size;
  // The first frame of an animation need not cover the picture.
  image_.rgb.assign(stored.pixel_count() * Image::kChannels, 255);
  return true;
}

void Canvas::Put(const uint8_t* rgba, int count, int x, int y, int step) {
  if (count == 0) return;
  KV_CHECK(x + (count - 1) * step < stored_.width && y < stored_.height);
  if (orientation_ == 2 || orientation_ == 3 || orientation_ >= 7) {
    x = stored_.width - 1 - x;
    step = -step;
  }
  if (orientation_ == 3 || orientation_ == 4 || orientation_ == 6 || orientation_ == 7) {
    y = stored_.height - 1 - y;
  }
  const bool transposed = IsTransposed(orientation_);
  uint8_t* const first = transposed ? image_.pixel(y, x) : image_.pixel(x, y);
  const ptrdiff_t stride = ptrdiff_t{step} * Image::kChannels * (transposed ? stored_.height : 1);
  for (int i = 0; i < count; ++i, rgba += kLineChannels) {
    uint8_t* const out = first + i * stride;
    const int opacity = rgba[3];
    for (int c = 0; c < Image::kChannels; ++c) {
      out[c] = opacity == 255 ? rgba[c] : (rgba[c] * opacity + 127) / 255 + 255 - opacity;
    }
  }
}

}  // namespace kvasir
