// Canvas: takes the lines of a file as a decoder finds them, and makes the upright, opaque Image.
// Each pixel is written to its final place at once, so a turned photograph needs no second copy.
// Thread: one at a time. Source: CIPA DC-008 (Exif), the tag Orientation.
#ifndef KVASIR_IMAGE_CANVAS_H_
#define KVASIR_IMAGE_CANVAS_H_

#include <cstddef>
#include <cstdint>
#include <string_view>
#include <utility>

#include "base/status.h"
#include "image/decode.h"

namespace kvasir {

class Canvas {
 public:
  static constexpr int kLineChannels = 4;  // Red, green, blue and opacity.

  explicit Canvas(bool wants_pixels) : wants_pixels_(wants_pixels) {}

  // Takes what the file's header says. `exif` may be empty or damaged. `decoder_bytes` is the memory
  // that the decoder will need. Returns whether it should go on to the pixels.
  bool Begin(ImageSize stored, std::string_view exif, size_t decoder_bytes);

  // Puts `count` pixels into line `y` of the stored picture, at x, x + step, and so on.
  // REQUIRES: Begin has returned true, and they lie inside the picture.
  void Put(const uint8_t* rgba, int count, int x, int y, int step = 1);

  // Not OK if Begin has refused the size.
  const Status& status() const { return status_; }
  const ImageHeader& header() const { return header_; }
  Image TakeImage() { return std::move(image_); }

 private:
  const bool wants_pixels_;
  Status status_;
  ImageSize stored_;
  int orientation_ = 1;
  ImageHeader header_;
  Image image_;
};

// The decoders. An error has the library's words for the damage.
Status ReadPng(std::string_view file, Canvas* canvas);
Status ReadJpeg(std::string_view file, Canvas* canvas);
Status ReadWebp(std::string_view file, Canvas* canvas);
Status ReadGif(std::string_view file, Canvas* canvas);

}  // namespace kvasir

#endif  // KVASIR_IMAGE_CANVAS_H_
