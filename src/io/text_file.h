// The reader of all text files that people write, and of standard input.
//
// It returns the same UTF-8 whether the file is in UTF-8, has the byte order mark of UTF-16 or UTF-32,
// or is packed by gzip. Other encodings get an error that names the place (io/charset.h). Files that
// are no text, such as a spreadsheet, get one that says what they are. Thread: any.
#ifndef KVASIR_IO_TEXT_FILE_H_
#define KVASIR_IO_TEXT_FILE_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

enum class LineEnds : uint8_t {
  // CR LF and CR become LF. Byte order marks go at the start of every line, since files that were
  // joined have them there. For files that Kvasir parses.
  kUnify,
  // For text that a model reads, whose tokens depend on every character.
  kKeep,
};

// Longer than any context. Keeps a wrong file name, such as that of a disk image, from filling memory.
inline constexpr size_t kMaxTextBytes = size_t{256} << 20;

// The text of a file, or of standard input for "-". Errors begin with InputName(path).
// kNotFound: it cannot be read. kInvalidArgument: it is no text, damaged, or has over `max_bytes`.
StatusOr<std::string> ReadText(const std::string& path, LineEnds line_ends = LineEnds::kUnify,
                               size_t max_bytes = kMaxTextBytes);

// ReadText for a file whose comments may have any bytes. The caller gives all else to CheckUtf8.
StatusOr<std::string> ReadCommentedText(const std::string& path, size_t max_bytes = kMaxTextBytes);

// It gets a line without the blanks around it, and gives that to CheckUtf8, so that it can go on after
// a bad line. The first line has the number 1.
using LineVisitor = std::function<Status(uint64_t number, std::string_view line)>;

// Reads a file of any size line by line. Visits the lines that are not empty, and stops at the first
// error. `path` and its own errors are as for ReadText, whose limit applies to each line.
Status VisitTextLines(const std::string& path, const LineVisitor& visit);

// The bytes of a file that is no text. `path` and the errors are as for ReadText.
StatusOr<std::string> ReadBinary(const std::string& path, size_t max_bytes);

// ReadText for bytes that have been read already. Errors do not name a file.
StatusOr<std::string> DecodeText(std::string bytes, LineEnds line_ends,
                                 size_t max_bytes = kMaxTextBytes);

// The same for ReadCommentedText.
StatusOr<std::string> DecodeCommentedText(std::string bytes, size_t max_bytes = kMaxTextBytes);

// Whether a file that begins with `start` is packed or has wide characters. Such a file cannot be
// cut into lines before it is decoded.
bool NeedsWholeDecoding(std::string_view start);

// The lines of a file without blanks and comments. Empty lines are left out, and a comment may
// have any bytes.
StatusOr<std::vector<std::string>> ReadLines(const std::string& path);

// How messages name a path: "standard input" for "-".
std::string InputName(const std::string& path);

}  // namespace kvasir

#endif  // KVASIR_IO_TEXT_FILE_H_
