#include "image/decode.h"

#include <algorithm>

#include "image/canvas.h"

namespace kvasir {
namespace {

struct ImageFormat {
  std::string_view name;
  size_t signature_at;
  std::string_view signature;
  Status (*read)(std::string_view file, Canvas* canvas);

  bool Matches(std::string_view file) const {
    return file.size() >= signature_at && file.substr(signature_at).starts_with(signature);
  }
};

constexpr ImageFormat kImageFormats[] = {{"PNG", 0, "\x89PNG", ReadPng},
                                         {"JPEG", 0, "\xff\xd8\xff", ReadJpeg},
                                         {"WebP", 8, "WEBP", ReadWebp},
                                         {"GIF", 0, "GIF8", ReadGif}};

Status ReadAnyFormat(std::string_view file, Canvas* canvas) {
  if (file.empty()) return InvalidArgument("is empty");
  for (const ImageFormat& format : kImageFormats) {
    if (!format.Matches(file)) continue;
    const Status read = format.read(file, canvas);
    if (read.ok()) return canvas->status();
    return InvalidArgument("is a damaged {} file ({}); save it again", format.name,
                           MessageOf(read));
  }
  return InvalidArgument("is not a PNG, JPEG, WebP or GIF file; convert it to one of these");
}

}  // namespace

bool HasImageSignature(std::string_view file) {
  return std::ranges::any_of(kImageFormats,
                             [&](const auto& format) { return format.Matches(file); });
}

StatusOr<ImageHeader> ReadImageHeader(std::string_view file) {
  Canvas canvas(/*wants_pixels=*/false);
  KV_RETURN_IF_ERROR(ReadAnyFormat(file, &canvas));
  return canvas.header();
}

StatusOr<Image> DecodeImage(std::string_view file) {
  Canvas canvas(/*wants_pixels=*/true);
  KV_RETURN_IF_ERROR(ReadAnyFormat(file, &canvas));
  return canvas.TakeImage();
}

}  // namespace kvasir
