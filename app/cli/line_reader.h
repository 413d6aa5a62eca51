// LineReader: lines from a person (line editing, history) or from a pipe (plain lines, no escape
// codes, no prompt).
//
// On a terminal libedit edits: arrows, history with up and down, Ctrl-A/E/K/U/R. Ctrl-C clears the
// line, empty or not, and does not exit; Ctrl-D on an empty line is the end. The history file is
// read at construction and appended to; errors in writing it are ignored. Text that the terminal marks
// as pasted becomes part of the line, with its line ends. Thread: one.
// Sources: editline(3); "Bracketed Paste Mode" in XTerm Control Sequences.
#ifndef KVASIR_APP_CLI_LINE_READER_H_
#define KVASIR_APP_CLI_LINE_READER_H_

#include <cstdint>
#include <memory>
#include <sstream>
#include <string>

#include "base/status.h"

namespace kvasir {

class LineReader {
 public:
  // `history_path` empty: history lasts as long as the reader.
  LineReader(std::string prompt, std::string history_path);
  ~LineReader();
  LineReader(const LineReader&) = delete;
  LineReader& operator=(const LineReader&) = delete;

  enum class Event {
    kLine,
    kCleared,  // Ctrl-C. A caller that collects several lines drops them.
    kEnd,      // The input has ended.
  };

  // Waits for the next event. For kLine, `line` gets the text without its newline; otherwise it is
  // empty.
  Event Read(std::string* line);

  // Whether a terminal has sent more than was read. After a line, that is the sign of a paste in a
  // terminal that does not mark pastes.
  bool HasPendingInput() const;

  bool is_terminal() const { return editor_ != nullptr; }
  // After kEnd: an error if the input was no text.
  const Status& status() const { return status_; }

 private:
  class Editor;
  bool DecodeMore();

  std::istringstream decoded_;  // Lines of a pipe that have not been returned yet.
  uint64_t line_count_ = 0;     // Those that have been returned.
  Status status_;
  std::unique_ptr<Editor> editor_;  // Null when standard input or output is not a terminal.
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_LINE_READER_H_
