#include "cli/line_reader.h"

#include <histedit.h>
#include <langinfo.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <clocale>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <iostream>
#include <iterator>
#include <string_view>
#include <utility>

#include "io/save_file.h"
#include "io/terminal.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

constexpr int kHistoryLines = 1000;

// Asks the terminal to put pasted text between two marks, or to stop that.
void MarkPastes(bool on) {
  const char* terminal = std::getenv("TERM");
  if (terminal == nullptr || std::strcmp(terminal, "dumb") == 0) return;
  std::fputs(on ? "\033[?2004h" : "\033[?2004l", stdout);
  std::fflush(stdout);
}

// libedit decodes keys by the locale; in the C locale it would take UTF-8 apart.
void UseUtf8Locale() {
  std::setlocale(LC_CTYPE, "");
  if (std::strcmp(::nl_langinfo(CODESET), "UTF-8") != 0) std::setlocale(LC_CTYPE, "C.UTF-8");
}

}  // namespace

class LineReader::Editor {
 public:
  Editor(std::string prompt, std::string history_path)
      : prompt_(std::move(prompt)), history_path_(std::move(history_path)) {
    UseUtf8Locale();
    history_ = ::history_init();
    HistEvent event;
    ::history(history_, &event, H_SETSIZE, kHistoryLines);
    ::history(history_, &event, H_SETUNIQUE, 1);
    LoadHistory();

    edit_ = ::el_init("kvasir", stdin, stdout, stderr);
    ::el_set(edit_, EL_CLIENTDATA, this);
    ::el_set(edit_, EL_PROMPT, &Editor::Prompt);
    ::el_set(edit_, EL_EDITOR, "emacs");
    ::el_set(edit_, EL_SIGNAL, 0);
    ::el_set(edit_, EL_HIST, ::history, history_);
    ::el_set(edit_, EL_ADDFN, "kv-clear", "Clear the line", &Editor::ClearLine);
    ::el_set(edit_, EL_BIND, "^C", "kv-clear", nullptr);
    ::el_set(edit_, EL_BIND, "^R", "em-inc-search-prev", nullptr);
    ::el_set(edit_, EL_ADDFN, "kv-paste", "Insert pasted text", &Editor::Paste);
    ::el_set(edit_, EL_BIND, "\\e[200~", "kv-paste", nullptr);
    ::el_set(edit_, EL_BIND, "^I", "ed-insert", nullptr);
    MarkPastes(true);
    // While a line is edited Ctrl-C is a key, not a signal; ~/.editrc may not change that.
    ::el_set(edit_, EL_SETTY, "-d", "-isig", nullptr);
    // libedit would cook input between lines, whatever it found: see QuietInput.
    ::el_set(edit_, EL_SETTY, "-x", "-icanon", "-echo", nullptr);
  }

  ~Editor() {
    MarkPastes(false);
    ::el_end(edit_);
    ::history_end(history_);
  }

  Event Read(std::string* text) {
    cleared_ = false;
    // el_gets would do this only after it has shown the prompt. A Ctrl-C right after the prompt
    // would then be a signal.
    ::el_set(edit_, EL_PREP_TERM, 1);
    int count = 0;
    const char* line = ::el_gets(edit_, &count);
    // First: an empty line that Ctrl-C ended looks like the end of input.
    if (cleared_) return Event::kCleared;
    if (line == nullptr || count <= 0) {
      std::fputs("\n", stdout);  // For the shell's prompt.
      return Event::kEnd;
    }
    text->assign(line, static_cast<size_t>(count));
    while (!text->empty() && (text->back() == '\n' || text->back() == '\r')) text->pop_back();
    Remember(*text);
    return Event::kLine;
  }

 private:
  static char* Prompt(EditLine* edit) {
    Editor* self = nullptr;
    ::el_get(edit, EL_CLIENTDATA, &self);
    return self->prompt_.data();
  }

  static unsigned char ClearLine(EditLine* edit, int) {
    Editor* self = nullptr;
    ::el_get(edit, EL_CLIENTDATA, &self);
    self->cleared_ = true;
    std::fputs("^C\n", stdout);
    std::fflush(stdout);
    return CC_NEWLINE;
  }

  // Inserts all up to the mark that ends a paste, so that no key in it is obeyed.
  static unsigned char Paste(EditLine* edit, int) {
    constexpr std::wstring_view kEndMark = L"\033[201~";
    std::wstring text;
    wchar_t line_end = 0;  // The character before, if it began a line end.
    for (wchar_t c = 0; !text.ends_with(kEndMark);) {
      if (::el_wgetc(edit, &c) != 1) return CC_EOF;
      // A line may end in CR, LF or both, and libedit's modes of the terminal swap the two.
      const bool ends_line = c == L'\r' || c == L'\n';
      const bool is_second = ends_line && line_end != 0 && line_end != c;
      line_end = ends_line && !is_second ? c : 0;
      if (!is_second && c != 0) text.push_back(ends_line ? L'\n' : c);
    }
    text.resize(text.size() - kEndMark.size());
    ::el_winsertstr(edit, text.c_str());
    return CC_REFRESH;
  }

  void LoadHistory() {
    if (history_path_.empty()) return;
    std::error_code ignored;
    std::filesystem::create_directories(std::filesystem::path(history_path_).parent_path(),
                                        ignored);
    HistEvent event;
    ::history(history_, &event, H_LOAD, history_path_.c_str());
  }

  void Remember(const std::string& text) {
    if (text.empty()) return;
    HistEvent event;
    ::history(history_, &event, H_ENTER, text.c_str());
    if (!history_path_.empty()) SaveHistory();
  }

  // H_SAVE would empty the file first, and so lose the history on a full disk.
  void SaveHistory() {
    // libedit sets the mode of the stream's file, so it fails with open_memstream.
    std::FILE* const memory = ::fdopen(::memfd_create("history", MFD_CLOEXEC), "w+");
    if (memory == nullptr) return;
    HistEvent event;
    ::history(history_, &event, H_SAVE_FP, memory);
    const bool is_written = std::fflush(memory) == 0 && std::ferror(memory) == 0;
    std::string text(is_written ? static_cast<size_t>(std::ftell(memory)) : 0, '\0');
    const bool is_read = ::pread(::fileno(memory), text.data(), text.size(), 0) == std::ssize(text);
    (void)std::fclose(memory);
    if (is_read && !text.empty()) SaveFile(history_path_, text, 0600).IgnoreError();
  }

  QuietInput quiet_;  // Restores the terminal's own modes after edit_ is gone.
  std::string prompt_;
  std::string history_path_;
  History* history_ = nullptr;
  EditLine* edit_ = nullptr;
  bool cleared_ = false;
};

LineReader::LineReader(std::string prompt, std::string history_path) {
  if (IsTerminal(STDIN_FILENO) && IsTerminal(STDOUT_FILENO)) {
    editor_ = std::make_unique<Editor>(std::move(prompt), std::move(history_path));
  }
}

LineReader::~LineReader() = default;

LineReader::Event LineReader::Read(std::string* line) {
  line->clear();
  if (editor_ != nullptr) return editor_->Read(line);
  if (!std::getline(decoded_, *line) && !(DecodeMore() && std::getline(decoded_, *line))) {
    return Event::kEnd;
  }
  ++line_count_;
  return Event::kLine;
}

bool LineReader::HasPendingInput() const {
  int bytes = 0;
  return editor_ != nullptr && ::ioctl(STDIN_FILENO, FIONREAD, &bytes) == 0 && bytes > 0;
}

// One line if possible, because the writer may wait for its answer.
bool LineReader::DecodeMore() {
  std::string bytes;
  if (!std::getline(std::cin, bytes)) return false;
  if (!std::cin.eof()) bytes.push_back('\n');
  if (NeedsWholeDecoding(bytes)) bytes.append(std::istreambuf_iterator<char>(std::cin), {});
  StatusOr<std::string> text = DecodeText(std::move(bytes), LineEnds::kUnify);
  status_ = WithPrefix(text.status(), fmt::format("{}:{}", InputName("-"), line_count_ + 1));
  if (text.ok()) decoded_ = std::istringstream(*std::move(text));
  return text.ok();
}

}  // namespace kvasir
