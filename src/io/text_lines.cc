#include "io/text_lines.h"

#include <iconv.h>
#include <unistd.h>
#define ZLIB_CONST
#include <zlib.h>

#include <cerrno>
#include <cstring>
#include <memory>
#include <utility>

#include "io/text_encoding.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

// The text of a file in UTF-8, piece by piece. zlib passes a file that is not packed through.
class TextPieces {
 public:
  explicit TextPieces(gzFile file) : file_(file, ::gzclose) {}

  // Empty at the end. Errors do not name the file.
  StatusOr<std::string> Next() {
    std::string bytes(1 << 16, '\0');
    const int count = ::gzread(file_.get(), bytes.data(), static_cast<unsigned>(bytes.size()));
    int error = Z_OK;
    ::gzerror(file_.get(), &error);
    if (error == Z_ERRNO) return NotFound("cannot be read: {}", std::strerror(errno));
    if (error != Z_OK)
      return InvalidArgument("is a gzip file that is cut off or damaged; fetch or pack it again");
    bytes.resize(static_cast<size_t>(count));
    if (read_bytes_ == 0) KV_RETURN_IF_ERROR(Begin(bytes));
    read_bytes_ += bytes.size();
    if (converter_ == nullptr) return bytes;
    return Convert(bytes);
  }

 private:
  Status Begin(std::string_view start) {
    KV_RETURN_IF_ERROR(CheckIsText(start, /*takes_sources=*/false));
    encoding_ = WideEncodingOf(start);
    if (encoding_ == nullptr) return OkStatus();
    const iconv_t opened = ::iconv_open("UTF-8", encoding_);
    if (reinterpret_cast<intptr_t>(opened) == -1)
      return InvalidArgument("is {}, which this system cannot convert; save it as UTF-8",
                             encoding_);
    converter_.reset(opened);
    return OkStatus();
  }

  StatusOr<std::string> Convert(const std::string& bytes) {
    wide_ += bytes;
    std::string text(wide_.size() / 2 * 3, '\0');
    char* from = wide_.data();
    char* to = text.data();
    size_t unread = wide_.size(), room = text.size();
    const bool has_stopped =
        ::iconv(converter_.get(), &from, &unread, &to, &room) == static_cast<size_t>(-1);
    // With EINVAL, the next piece has the rest of a character.
    if (has_stopped && (errno != EINVAL || room == text.size())) {
      return InvalidArgument("begins as {}, but byte {} does not fit that; save it as UTF-8",
                             encoding_, read_bytes_ - unread);
    }
    wide_.erase(0, wide_.size() - unread);
    text.resize(text.size() - room);
    return text;
  }

  const std::unique_ptr<gzFile_s, int (*)(gzFile)> file_;
  std::unique_ptr<void, int (*)(iconv_t)> converter_{nullptr, ::iconv_close};
  const char* encoding_ = nullptr;
  std::string wide_;  // Not converted yet.
  uint64_t read_bytes_ = 0;
};

}  // namespace

Status VisitTextLines(const std::string& path, const LineVisitor& visit) {
  const gzFile file =
      path == "-" ? ::gzdopen(::dup(STDIN_FILENO), "r") : ::gzopen(path.c_str(), "re");
  if (file == nullptr)
    return NotFound("{}: cannot be opened: {}", InputName(path), std::strerror(errno));
  TextPieces pieces(file);
  std::string line;
  uint64_t number = 1;
  const auto end_line = [&]() -> Status {
    if (const std::string_view text = WithoutBlanks(line); !text.empty())
      KV_RETURN_IF_ERROR(visit(number, text));
    line.clear();
    ++number;
    return OkStatus();
  };
  for (char previous = 0;;) {
    const StatusOr<std::string> piece = pieces.Next();
    KV_RETURN_IF_ERROR(WithPrefix(piece.status(), InputName(path)));
    if (piece->empty()) break;
    for (const char c : *piece) {
      if (c != '\r' && c != '\n') {
        line += c;
      } else if (c == '\r' || previous != '\r') {
        KV_RETURN_IF_ERROR(end_line());
      }
      previous = c;
    }
    if (line.size() > kMaxTextBytes) {
      return InvalidArgument("{}: line {} is longer than {} MiB; is it the right file?",
                             InputName(path), number, kMaxTextBytes >> 20);
    }
  }
  if (line.ends_with('\x1A')) line.pop_back();  // `copy a+b` of Windows ends a file with Ctrl-Z.
  return end_line();
}

}  // namespace kvasir
