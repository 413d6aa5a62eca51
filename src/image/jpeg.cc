// libjpeg reports errors by longjmp, so the functions that it leaves own nothing with a destructor.
#include <algorithm>
#include <csetjmp>
#include <cstdio>
#include <string>
#include <vector>

#include "image/canvas.h"

// jpeglib.h needs <cstdio>, and jerror.h needs jpeglib.h.
// clang-format off
#include <jpeglib.h>
#include <jerror.h>
// clang-format on

namespace kvasir {
namespace {

class JpegReader {
 public:
  explicit JpegReader(std::string_view file) : file_(file) {
    jpeg_.client_data = this;
    jpeg_.err = jpeg_std_error(&errors_);
    errors_.error_exit = OnError;
    errors_.emit_message = OnMessage;
    progress_.progress_monitor = OnProgress;
  }
  ~JpegReader() { jpeg_destroy_decompress(&jpeg_); }
  JpegReader(const JpegReader&) = delete;
  JpegReader& operator=(const JpegReader&) = delete;

  Status Read(Canvas* canvas) {
    if (setjmp(failure_) != 0) return InvalidArgument("{}", problem_);
    ReadOrJump(canvas);
    return OkStatus();
  }

 private:
  // Encoders write about ten. A scan of a few bytes can take a pass over all pixels.
  static constexpr int kMaxScans = 100;

  [[noreturn]] void Fail(const char* problem) {
    problem_ = problem;
    std::longjmp(failure_, 1);
  }
  static void OnError(j_common_ptr jpeg) {
    char message[JMSG_LENGTH_MAX];
    jpeg->err->format_message(jpeg, message);
    static_cast<JpegReader*>(jpeg->client_data)->Fail(message);
  }
  // After these warnings the library would invent pixels. Many cameras cause the others.
  static void OnMessage(j_common_ptr jpeg, int) {
    for (const int code : {JWRN_JPEG_EOF, JWRN_HIT_MARKER, JWRN_HUFF_BAD_CODE, JWRN_MUST_RESYNC}) {
      if (jpeg->err->msg_code == code) OnError(jpeg);
    }
  }
  static void OnProgress(j_common_ptr jpeg) {
    auto* const self = static_cast<JpegReader*>(jpeg->client_data);
    if (self->jpeg_.input_scan_number > kMaxScans) self->Fail("it has too many scans");
  }
  // jpeg_save_markers would copy all such segments, in quadratic time.
  static boolean OnApp1(j_decompress_ptr jpeg) {
    auto* const self = static_cast<JpegReader*>(jpeg->client_data);
    const JOCTET* const at = jpeg->src->next_input_byte;
    const size_t bytes = jpeg->src->bytes_in_buffer < 2 ? 2 : std::max(2, at[0] << 8 | at[1]);
    if (bytes > jpeg->src->bytes_in_buffer) self->Fail("it ends too early");
    const std::string_view segment(reinterpret_cast<const char*>(at + 2), bytes - 2);
    if (self->exif_.empty() && segment.starts_with("Exif")) self->exif_ = segment;
    jpeg->src->skip_input_data(jpeg, static_cast<long>(bytes));
    return TRUE;
  }

  // With several scans, the library keeps the coefficients of the whole picture.
  size_t CoefficientBytes() {
    size_t bytes = 0;
    for (int i = 0; i < jpeg_.num_components && jpeg_has_multiple_scans(&jpeg_); ++i) {
      const jpeg_component_info& component = jpeg_.comp_info[i];
      bytes += sizeof(JBLOCK) * component.width_in_blocks * component.height_in_blocks;
    }
    return bytes;
  }

  [[gnu::noinline]] void ReadOrJump(Canvas* canvas) {
    jpeg_create_decompress(&jpeg_);
    jpeg_.progress = &progress_;
    jpeg_mem_src(&jpeg_, reinterpret_cast<const unsigned char*>(file_.data()), file_.size());
    jpeg_set_marker_processor(&jpeg_, JPEG_APP0 + 1, OnApp1);
    jpeg_read_header(&jpeg_, TRUE);
    const ImageSize size = {static_cast<int>(jpeg_.image_width),
                            static_cast<int>(jpeg_.image_height)};
    if (!canvas->Begin(size, exif_, CoefficientBytes())) return;
    const bool has_inks = jpeg_.out_color_space == JCS_CMYK;
    if (!has_inks) jpeg_.out_color_space = JCS_EXT_RGBA;
    jpeg_.dct_method = JDCT_ISLOW;  // It gives the same pixels on every processor.
    jpeg_start_decompress(&jpeg_);
    line_.resize(size.width * Canvas::kLineChannels);
    for (int y = 0; y < size.height; ++y) {
      JSAMPROW line = line_.data();
      jpeg_read_scanlines(&jpeg_, &line, 1);
      if (has_inks) MixInks();
      canvas->Put(line, size.width, 0, y);
    }
  }

  // Files store the amounts of cyan, magenta, yellow and black inverted, as Photoshop does.
  void MixInks() {
    for (size_t at = 0; at < line_.size(); at += Canvas::kLineChannels) {
      uint8_t* const pixel = &line_[at];
      for (int c = 0; c < Image::kChannels; ++c) pixel[c] = (pixel[c] * pixel[3] + 127) / 255;
      pixel[3] = 255;
    }
  }

  const std::string_view file_;
  std::string_view exif_;
  std::string problem_;
  std::vector<uint8_t> line_;
  std::jmp_buf failure_{};
  jpeg_decompress_struct jpeg_{};
  jpeg_error_mgr errors_{};
  jpeg_progress_mgr progress_{};
};

}  // namespace

Status ReadJpeg(std::string_view file, Canvas* canvas) { return JpegReader(file).Read(canvas); }

}  // namespace kvasir
