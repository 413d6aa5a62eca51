// CodeSpans: follows Markdown byte by byte, and knows whether it is inside inline or fenced code.
//
// Models put fences in the middle of a line too, so those count. A small value.
#ifndef KVASIR_TEXT_CHAT_CODE_SPANS_H_
#define KVASIR_TEXT_CHAT_CODE_SPANS_H_

#include <cstdint>

#include "text/marker.h"

namespace kvasir {

class CodeSpans {
 public:
  void Add(char byte) {
    if (run_ > 0 && byte != last_) EndRun(byte);
    if (byte == '`' || byte == '~') ++run_;
    if (byte == '\n' && open_ < kFence) open_ = 0;
    if (byte == ' ' && first_ != '<' && first_ != '[') may_be_prose_ = true;
    last_ = byte;
  }

  // About the last byte, unless that is a backtick or a tilde.
  bool in_code() const { return open_ > 0; }
  // Whether the last code has got its closing marks.
  bool is_closed() const { return is_closed_; }

  // Whether a marker at this place is only quoted, if the byte `next` follows it. It then ends inline
  // code, or is a whole string in any code. Less would not do, because models leave code open.
  bool Quotes(char next) const {
    CodeSpans inside = *this;
    inside.Add('<');
    if (!inside.in_code()) return false;
    return next == '`' ? inside.open_ < kFence && !inside.may_be_prose_
                       : next == last_ && (next == '"' || next == '\'');
  }
  bool MayQuote() const { return Quotes('`') || Quotes(last_); }

 private:
  static constexpr uint32_t kFence = 3;

  void EndRun(char next) {
    const bool goes_on = IsWordByte(next) || next == '"' || next == '\'' || next == '\\';
    if (open_ == 0 && (last_ == '`' || run_ >= kFence)) {
      open_ = run_;
      mark_ = last_;
      first_ = next;
      is_closed_ = may_be_prose_ = false;
    } else if (last_ == mark_ && (open_ < kFence ? run_ == open_ : run_ >= open_ && !goes_on)) {
      open_ = 0;
      is_closed_ = true;
    }
    run_ = 0;
  }

  uint32_t run_ = 0;   // So many equal marks end the text.
  uint32_t open_ = 0;  // So many have opened the code.
  char last_ = 0;
  char mark_ = 0;
  char first_ = 0;             // In the code.
  bool may_be_prose_ = false;  // Words follow what may be a stray backtick.
  bool is_closed_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CODE_SPANS_H_
