// libpng reports errors by longjmp, so the functions that it leaves own nothing with a destructor.
#include <png.h>

#include <csetjmp>
#include <cstring>
#include <string>
#include <vector>

#include "base/check.h"
#include "image/canvas.h"

namespace kvasir {
namespace {

class PngReader {
 public:
  explicit PngReader(std::string_view file)
      : rest_(file),
        png_(png_create_read_struct(PNG_LIBPNG_VER_STRING, this, OnError, OnWarning)),
        info_(png_create_info_struct(png_)) {
    KV_CHECK(info_ != nullptr);
  }
  ~PngReader() { png_destroy_read_struct(&png_, &info_, nullptr); }
  PngReader(const PngReader&) = delete;
  PngReader& operator=(const PngReader&) = delete;

  Status Read(Canvas* canvas) {
    if (setjmp(png_jmpbuf(png_)) != 0) return InvalidArgument("{}", problem_);
    ReadOrJump(canvas);
    return OkStatus();
  }

 private:
  static void OnError(png_structp png, png_const_charp message) {
    static_cast<PngReader*>(png_get_error_ptr(png))->problem_ = message;
    png_longjmp(png, 1);
  }
  static void OnWarning(png_structp, png_const_charp) {}
  static void OnRead(png_structp png, png_bytep out, size_t bytes) {
    std::string_view& rest = static_cast<PngReader*>(png_get_io_ptr(png))->rest_;
    if (bytes > rest.size()) png_error(png, "it ends too early");
    std::memcpy(out, rest.data(), bytes);
    rest.remove_prefix(bytes);
  }

  [[gnu::noinline]] void ReadOrJump(Canvas* canvas) {
    png_set_read_fn(png_, this, OnRead);
    png_set_user_limits(png_, PNG_UINT_31_MAX, PNG_UINT_31_MAX);  // The canvas has the limits.
    // Texts and profiles are compressed, and could unpack to gigabytes.
    png_set_keep_unknown_chunks(png_, PNG_HANDLE_CHUNK_NEVER, nullptr, -1);
    png_set_keep_unknown_chunks(png_, PNG_HANDLE_CHUNK_AS_DEFAULT,
                                reinterpret_cast<png_const_bytep>("eXIf"), 1);
    png_read_info(png_, info_);
    const ImageSize size = {static_cast<int>(png_get_image_width(png_, info_)),
                            static_cast<int>(png_get_image_height(png_, info_))};
    png_bytep exif = nullptr;
    png_uint_32 exif_bytes = 0;
    png_get_eXIf_1(png_, info_, &exif_bytes, &exif);
    if (!canvas->Begin(size, {reinterpret_cast<const char*>(exif), exif_bytes}, 0)) return;
    png_set_expand(png_);
    png_set_strip_16(png_);
    png_set_gray_to_rgb(png_);
    png_set_add_alpha(png_, 255, PNG_FILLER_AFTER);
    png_read_update_info(png_, info_);
    line_.resize(png_get_rowbytes(png_, info_));
    if (png_get_interlace_type(png_, info_) == PNG_INTERLACE_NONE) {
      return ReadPass(size, 0, 0, {1, 1}, canvas);
    }
    for (int pass = 0; pass < PNG_INTERLACE_ADAM7_PASSES; ++pass) {
      ReadPass(size, PNG_PASS_START_COL(pass), PNG_PASS_START_ROW(pass),
               {PNG_PASS_COL_OFFSET(pass), PNG_PASS_ROW_OFFSET(pass)}, canvas);
    }
  }

  void ReadPass(ImageSize size, int left, int top, ImageSize step, Canvas* canvas) {
    const int count = (size.width - left + step.width - 1) / step.width;
    for (int y = top; y < size.height && count > 0; y += step.height) {
      png_read_row(png_, line_.data(), nullptr);
      canvas->Put(line_.data(), count, left, y, step.width);
    }
  }

  std::string_view rest_;
  std::string problem_;
  std::vector<uint8_t> line_;
  png_structp png_;
  png_infop info_;
};

}  // namespace

Status ReadPng(std::string_view file, Canvas* canvas) { return PngReader(file).Read(canvas); }

}  // namespace kvasir
