#include <gif_lib.h>

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "image/canvas.h"

namespace kvasir {
namespace {

Status GifProblem(int code) {
  const char* const words = GifErrorString(code);
  return InvalidArgument("{}", words == nullptr ? "it has no frame" : words);
}

int ReadGifBytes(GifFileType* gif, GifByteType* out, int bytes) {
  auto* const rest = static_cast<std::string_view*>(gif->UserData);
  const size_t count = rest->copy(reinterpret_cast<char*>(out), bytes);
  rest->remove_prefix(count);
  return static_cast<int>(count);
}

// Reads up to the pixels of the first frame.
bool FindGifFrame(GifFileType* gif, GraphicsControlBlock* control) {
  GifRecordType type = UNDEFINED_RECORD_TYPE;
  while (DGifGetRecordType(gif, &type) == GIF_OK && type == EXTENSION_RECORD_TYPE) {
    int code = 0;
    GifByteType* block = nullptr;  // Its first byte is its length.
    if (DGifGetExtension(gif, &code, &block) != GIF_OK) return false;
    if (code == GRAPHICS_EXT_FUNC_CODE && block != nullptr) {
      DGifExtensionToGCB(block[0], block + 1, control);
    }
    while (block != nullptr) {
      if (DGifGetExtensionNext(gif, &block) != GIF_OK) return false;
    }
  }
  return type == IMAGE_DESC_RECORD_TYPE && DGifGetImageDesc(gif) == GIF_OK;
}

Status ReadGifFrame(GifFileType* gif, int transparent, Canvas* canvas) {
  const GifImageDesc& frame = gif->Image;
  const ColorMapObject* const palette = frame.ColorMap != nullptr ? frame.ColorMap : gif->SColorMap;
  if (palette == nullptr || frame.Width == 0) return InvalidArgument("its frame is incomplete");
  using Passes = std::vector<std::pair<int, int>>;  // The first line and the step.
  const Passes passes = frame.Interlace ? Passes{{0, 8}, {4, 8}, {2, 4}, {1, 2}} : Passes{{0, 1}};
  std::vector<GifPixelType> indices(frame.Width);
  std::vector<uint8_t> rgba(frame.Width * Canvas::kLineChannels);
  for (const auto& [top, step] : passes) {
    for (int y = top; y < frame.Height; y += step) {
      if (DGifGetLine(gif, indices.data(), frame.Width) != GIF_OK) return GifProblem(gif->Error);
      uint8_t* out = rgba.data();
      for (const int index : indices) {
        const GifColorType colour =
            index < palette->ColorCount ? palette->Colors[index] : GifColorType{};
        *out++ = colour.Red;
        *out++ = colour.Green;
        *out++ = colour.Blue;
        *out++ = index == transparent ? 0 : 255;
      }
      canvas->Put(rgba.data(), frame.Width, frame.Left, frame.Top + y);
    }
  }
  return OkStatus();
}

}  // namespace

Status ReadGif(std::string_view file, Canvas* canvas) {
  int error = 0;
  const auto close = [](GifFileType* opened) { DGifCloseFile(opened, nullptr); };
  const std::unique_ptr<GifFileType, decltype(close)> gif(DGifOpen(&file, ReadGifBytes, &error));
  if (gif == nullptr) return GifProblem(error);
  GraphicsControlBlock control{};
  control.TransparentColor = NO_TRANSPARENT_COLOR;
  if (!FindGifFrame(gif.get(), &control)) return GifProblem(gif->Error);
  const ImageSize size = {std::max(gif->SWidth, gif->Image.Left + gif->Image.Width),
                          std::max(gif->SHeight, gif->Image.Top + gif->Image.Height)};
  if (!canvas->Begin(size, {}, 0)) return OkStatus();
  return ReadGifFrame(gif.get(), control.TransparentColor, canvas);
}

}  // namespace kvasir
