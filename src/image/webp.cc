#include <webp/decode.h>
#include <webp/demux.h>

#include <memory>
#include <vector>

#include "image/canvas.h"

namespace kvasir {

Status ReadWebp(std::string_view file, Canvas* canvas) {
  const WebPData data = {reinterpret_cast<const uint8_t*>(file.data()), file.size()};
  const std::unique_ptr<WebPDemuxer, decltype(&WebPDemuxDelete)> chunks(WebPDemux(&data),
                                                                        WebPDemuxDelete);
  WebPIterator frame;
  if (chunks == nullptr || WebPDemuxGetFrame(chunks.get(), 1, &frame) == 0) {
    return InvalidArgument("it ends too early, or its chunks are wrong");
  }
  std::string_view exif;
  if (WebPChunkIterator found; WebPDemuxGetChunk(chunks.get(), "EXIF", 1, &found) != 0) {
    exif = {reinterpret_cast<const char*>(found.chunk.bytes), found.chunk.size};
  }
  const ImageSize size = {static_cast<int>(WebPDemuxGetI(chunks.get(), WEBP_FF_CANVAS_WIDTH)),
                          static_cast<int>(WebPDemuxGetI(chunks.get(), WEBP_FF_CANVAS_HEIGHT))};
  const int line_bytes = frame.width * Canvas::kLineChannels;
  const size_t frame_bytes = size_t{1} * line_bytes * frame.height;
  // For a lossless frame, the library keeps a second copy.
  if (!canvas->Begin(size, exif, 2 * frame_bytes)) return OkStatus();
  std::vector<uint8_t> rgba(frame_bytes);
  if (WebPDecodeRGBAInto(frame.fragment.bytes, frame.fragment.size, rgba.data(), rgba.size(),
                         line_bytes) == nullptr) {
    return InvalidArgument("its pixels cannot be read");
  }
  for (int y = 0; y < frame.height; ++y) {
    canvas->Put(&rgba[size_t{1} * y * line_bytes], frame.width, frame.x_offset, frame.y_offset + y);
  }
  return OkStatus();
}

}  // namespace kvasir
