// AnswerDisplay: splits an answer into reasoning and content with the server's parser, and shows it.
//
// Content goes to standard output, and reasoning to standard error, dimmed on a terminal. A pipe gets
// the model's whole text instead, unless its markers are control tokens, which that text lacks.
// Thread: one.
#ifndef KVASIR_APP_ANSWER_DISPLAY_H_
#define KVASIR_APP_ANSWER_DISPLAY_H_

#include <string>
#include <string_view>
#include <vector>

#include "cli/word_wrap.h"
#include "request/sequence_options.h"
#include "text/chat/answer_parser.h"

namespace kvasir {

// For standard error: the text is dimmed if that is a terminal.
std::string Dimmed(std::string_view text);

class AnswerDisplay {
 public:
  enum class Style : uint8_t { kHidden, kPlain, kWrapped };

  AnswerDisplay(AnswerParser::Options format, const SequenceOptions& options, Style style);

  void Add(std::string_view text);
  // Also ends the line.
  void Finish();

  const std::string& content() const { return content_; }
  const std::string& reasoning() const { return reasoning_; }

 private:
  void Take(const std::vector<AnswerEvent>& events);
  void Show(std::string_view text, bool is_reasoning);
  void Print(std::string_view text) const;

  AnswerParser parser_;
  const Style style_;
  const bool shows_parts_;
  WordWrap lines_;
  bool in_reasoning_ = false;
  bool has_shown_ = false;
  std::string content_;
  std::string reasoning_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_ANSWER_DISPLAY_H_
