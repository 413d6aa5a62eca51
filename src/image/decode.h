// Reads PNG, JPEG, WebP and GIF files, which it recognizes by their content.
//
// The result is what a viewer shows: the first frame, turned as its EXIF data says, on a white
// background. Colour profiles and gamma are ignored, as they were when models were trained.
// Errors are kInvalidArgument, and continue a sentence that begins with the image's name.
// Thread: pure functions.
#ifndef KVASIR_IMAGE_DECODE_H_
#define KVASIR_IMAGE_DECODE_H_

#include <cstddef>
#include <cstdint>
#include <string_view>

#include "base/status.h"
#include "image/image.h"

namespace kvasir {

inline constexpr int64_t kMaxImagePixels =
    65'000'000;  // Cameras of "64 megapixels" have a few more.
inline constexpr int kMaxImageSide = 65'535;

struct ImageHeader {
  ImageSize size;             // After turning. Never empty, and within the limits.
  size_t decoding_bytes = 0;  // About the most memory that DecodeImage needs, with its result.
};

// Whether the file begins as one of these formats does.
bool HasImageSignature(std::string_view file);

// Reads no pixels, so DecodeImage may still find damage.
StatusOr<ImageHeader> ReadImageHeader(std::string_view file);

StatusOr<Image> DecodeImage(std::string_view file);

}  // namespace kvasir

#endif  // KVASIR_IMAGE_DECODE_H_
