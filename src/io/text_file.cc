#include "io/text_file.h"

#include <sys/stat.h>
#include <unistd.h>
#define ZLIB_CONST
#include <zlib.h>

#include <array>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <memory>
#include <utility>

#include "io/charset.h"
#include "io/text_encoding.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

constexpr std::string_view kGzipMagic = "\x1F\x8B";
constexpr size_t kTextChunkBytes = 1 << 16;

Status TooLong(size_t max_bytes) {
  return InvalidArgument("is longer than {} MiB; give a part of it", max_bytes >> 20);
}

StatusOr<std::string> UnpackedText(std::string_view packed, size_t max_bytes) {
  std::string text;
  const Status status = Gunzip(
      packed, [&](std::string_view piece) { return text.append(piece).size() <= max_bytes; });
  if (!status.ok())
    return InvalidArgument("is a gzip file that is damaged ({}); fetch or pack it again",
                           MessageOf(status));
  if (text.size() > max_bytes) return TooLong(max_bytes);
  return text;
}

// The bytes of the text that a file holds, which are not decoded yet.
StatusOr<std::string> ContentOf(std::string bytes, LineEnds line_ends, size_t max_bytes) {
  if (bytes.starts_with(kGzipMagic)) {
    KV_ASSIGN_OR_RETURN(bytes, UnpackedText(bytes, max_bytes));
  }
  // A model may be asked about the source of a document.
  KV_RETURN_IF_ERROR(CheckIsText(bytes, /*takes_sources=*/line_ends == LineEnds::kKeep));
  return bytes;
}

void UnifyLines(std::string& text) {
  size_t kept = 0;
  for (size_t at = 0; at < text.size(); ++at) {
    const bool begins_line = kept == 0 || text[kept - 1] == '\n';
    if (begins_line && std::string_view(text).substr(at).starts_with(kUtf8Mark)) {
      at += kUtf8Mark.size() - 1;
    } else if (text[at] != '\r' || text[at + 1] != '\n') {
      text[kept++] = text[at] == '\r' ? '\n' : text[at];
    }
  }
  text.resize(kept);
  if (text.ends_with('\x1A')) text.pop_back();  // `copy a+b` of Windows ends a file with Ctrl-Z.
}

StatusOr<std::string> ReadBytes(std::FILE* file, size_t max_bytes) {
  std::string bytes;
  struct stat status {};
  if (::fstat(::fileno(file), &status) == 0) {
    if (S_ISDIR(status.st_mode)) return InvalidArgument("is a directory");
    if (static_cast<size_t>(status.st_size) > max_bytes) return TooLong(max_bytes);
    bytes.reserve(static_cast<size_t>(status.st_size));
  }
  std::array<char, kTextChunkBytes> chunk{};
  while (const size_t count = std::fread(chunk.data(), 1, chunk.size(), file)) {
    if (bytes.size() + count > max_bytes) return TooLong(max_bytes);
    bytes.append(chunk.data(), count);
  }
  if (std::ferror(file) != 0) return NotFound("cannot be read: {}", std::strerror(errno));
  return bytes;
}

// The text of a file in UTF-8, piece by piece. zlib passes a file that is not packed through.
class TextPieces {
 public:
  explicit TextPieces(gzFile file) : file_(file, ::gzclose) {}

  // Empty at the end. Errors do not name the file.
  StatusOr<std::string> Next() {
    std::string bytes(kTextChunkBytes, '\0');
    const int count = ::gzread(file_.get(), bytes.data(), static_cast<unsigned>(bytes.size()));
    int error = Z_OK;
    ::gzerror(file_.get(), &error);
    if (error == Z_ERRNO) return NotFound("cannot be read: {}", std::strerror(errno));
    if (error != Z_OK)
      return InvalidArgument("is a gzip file that is cut off or damaged; fetch or pack it again");
    bytes.resize(static_cast<size_t>(count));
    if (read_bytes_ == 0) {
      KV_RETURN_IF_ERROR(CheckIsText(bytes, /*takes_sources=*/false));
      encoding_ = WideEncodingOf(bytes);
    }
    read_bytes_ += bytes.size();
    if (encoding_ == nullptr) return bytes;
    wide_ += bytes;
    return ConvertPieceToUtf8(wide_, encoding_, read_bytes_ - wide_.size(),
                              /*is_last=*/bytes.size() < kTextChunkBytes);
  }

 private:
  const std::unique_ptr<gzFile_s, int (*)(gzFile)> file_;
  const char* encoding_ = nullptr;  // Null for UTF-8.
  std::string wide_;                // Not converted yet.
  uint64_t read_bytes_ = 0;
};

}  // namespace

StatusOr<std::string> ReadBinary(const std::string& path, size_t max_bytes) {
  if (path.empty()) return InvalidArgument("the name of the file is empty");
  std::unique_ptr<std::FILE, int (*)(std::FILE*)> opened(nullptr, std::fclose);
  if (path != "-") {
    opened.reset(std::fopen(path.c_str(), "rbe"));
    if (opened == nullptr) return NotFound("{}: cannot be opened: {}", path, std::strerror(errno));
  }
  StatusOr<std::string> bytes = ReadBytes(opened == nullptr ? stdin : opened.get(), max_bytes);
  if (!bytes.ok()) return WithPrefix(bytes.status(), InputName(path));
  return bytes;
}

StatusOr<std::string> ReadText(const std::string& path, LineEnds line_ends, size_t max_bytes) {
  KV_ASSIGN_OR_RETURN(std::string bytes, ReadBinary(path, max_bytes));
  StatusOr<std::string> text = DecodeText(std::move(bytes), line_ends, max_bytes);
  if (!text.ok()) return WithPrefix(text.status(), InputName(path));
  return text;
}

StatusOr<std::string> ReadCommentedText(const std::string& path, size_t max_bytes) {
  KV_ASSIGN_OR_RETURN(std::string bytes, ReadBinary(path, max_bytes));
  StatusOr<std::string> text = DecodeCommentedText(std::move(bytes), max_bytes);
  if (!text.ok()) return WithPrefix(text.status(), InputName(path));
  return text;
}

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

StatusOr<std::string> DecodeText(std::string bytes, LineEnds line_ends, size_t max_bytes) {
  KV_ASSIGN_OR_RETURN(bytes, ContentOf(std::move(bytes), line_ends, max_bytes));
  KV_ASSIGN_OR_RETURN(std::string text, DecodeCharset(std::move(bytes)));
  if (line_ends == LineEnds::kUnify) UnifyLines(text);
  return text;
}

StatusOr<std::string> DecodeCommentedText(std::string bytes, size_t max_bytes) {
  KV_ASSIGN_OR_RETURN(std::string text, ContentOf(std::move(bytes), LineEnds::kUnify, max_bytes));
  if (WideEncodingOf(text) != nullptr) {
    KV_ASSIGN_OR_RETURN(text, DecodeCharset(std::move(text)));
  }
  UnifyLines(text);
  return text;
}

bool NeedsWholeDecoding(std::string_view start) {
  return start.starts_with(kGzipMagic) || WideEncodingOf(start) != nullptr;
}

std::string InputName(const std::string& path) { return path == "-" ? "standard input" : path; }

StatusOr<std::vector<std::string>> ReadLines(const std::string& path) {
  KV_ASSIGN_OR_RETURN(const std::string text, ReadCommentedText(path));
  const std::vector<std::string_view> lines = TrimmedLines(text);
  std::vector<std::string> items;
  for (size_t i = 0; i < lines.size(); ++i) {
    const std::string_view item = WithoutComment(lines[i]);
    KV_RETURN_IF_ERROR(WithPrefix(CheckUtf8(item), fmt::format("{}:{}", InputName(path), i + 1)));
    if (!item.empty()) items.emplace_back(item);
  }
  return items;
}

}  // namespace kvasir
