// Image files: whatever they hold, the header tells the size of the pixels, and these can be resized.
#include <string_view>

#include "base/check.h"
#include "image/decode.h"
#include "image/resize.h"
#include "tests/fuzz/fuzz_target.h"

KVASIR_FUZZ_TARGET(image) {
  const std::string_view file(reinterpret_cast<const char*>(data), size);
  const kvasir::StatusOr<kvasir::ImageHeader> header = kvasir::ReadImageHeader(file);
  if (header.ok() && header->size.pixel_count() > 100'000) return;  // It would only be slow.
  const kvasir::StatusOr<kvasir::Image> image = kvasir::DecodeImage(file);
  if (!image.ok()) return;
  KV_CHECK(header.ok() && header->size == image->size);
  KV_CHECK_LE(image->rgb.size(), header->decoding_bytes);
  const kvasir::ImageSize other = {1 + data[size - 1] % 32, 1 + data[size - 2] % 32};
  KV_CHECK(Resize(*image, other, static_cast<kvasir::ResizeFilter>(size % 3)).size == other);
}
