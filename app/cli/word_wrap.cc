#include "cli/word_wrap.h"

#include <sys/ioctl.h>

#include <algorithm>
#include <cwchar>
#include <utility>

namespace kvasir {

WordWrap::WordWrap(int descriptor) {
  winsize size = {};
  if (::ioctl(descriptor, TIOCGWINSZ, &size) == 0) width_ = size.ws_col;
}

std::string WordWrap::Add(std::string_view text) {
  constexpr int kTabColumns = 8;
  if (width_ == 0) return std::string(text);
  std::string shown;
  while (!text.empty()) {
    wchar_t code = L'?';
    std::mbstate_t state = {};
    size_t size = std::mbrtowc(&code, text.data(), text.size(), &state);
    if (size == 0 || size > text.size()) size = 1;
    const int columns = std::max(0, ::wcwidth(code));
    const bool is_blank = code == L' ' || code == L'\t';
    if ((is_blank || columns > 1) && word_columns_ > 0) shown += Flush();
    if (code == L'\n') {
      shown += Flush() + '\n';
      column_ = 0;
    } else {
      word_ += text.substr(0, size);
      (is_blank ? blank_columns_ : word_columns_) += code == L'\t' ? kTabColumns : columns;
      if (word_columns_ >= width_) shown += Flush();
    }
    text.remove_prefix(size);
  }
  return shown;
}

std::string WordWrap::Flush() {
  if (column_ > 0 && blank_columns_ > 0 && word_columns_ > 0 &&
      column_ + blank_columns_ + word_columns_ > width_) {
    word_.replace(0, word_.find_first_not_of(" \t"), "\n");
    column_ = blank_columns_ = 0;
  }
  column_ += std::exchange(blank_columns_, 0) + std::exchange(word_columns_, 0);
  if (column_ > width_ && width_ > 0) column_ %= width_;  // The terminal has broken the line.
  return std::exchange(word_, "");
}

}  // namespace kvasir
