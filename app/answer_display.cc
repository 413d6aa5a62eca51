#include "answer_display.h"

#include <unistd.h>

#include <cstdio>
#include <utility>

#include "cli/output.h"
#include "io/terminal.h"

namespace kvasir {

std::string Dimmed(std::string_view text) {
  return IsTerminal(STDERR_FILENO) ? fmt::format("\033[2m{}\033[0m", text) : std::string(text);
}

AnswerDisplay::AnswerDisplay(AnswerParser::Options format, const SequenceOptions& options,
                             Style style)
    : parser_(std::move(format)),
      style_(style),
      shows_parts_(IsTerminal(STDOUT_FILENO) || !options.shown_control_tokens.empty()),
      lines_(STDOUT_FILENO) {}

void AnswerDisplay::Add(std::string_view text) {
  if (!shows_parts_) Show(text, /*is_reasoning=*/false);
  Take(parser_.Feed(text));
}

void AnswerDisplay::Finish() {
  Take(parser_.Finish());
  if (style_ != Style::kHidden) Print(lines_.Flush() + "\n");
}

void AnswerDisplay::Take(const std::vector<AnswerEvent>& events) {
  for (const AnswerEvent& event : events) {
    const bool is_reasoning = event.kind == AnswerEvent::Kind::kReasoning;
    (is_reasoning ? reasoning_ : content_) += event.text;
    if (shows_parts_) Show(event.text, is_reasoning);
  }
}

void AnswerDisplay::Show(std::string_view text, bool is_reasoning) {
  if (style_ == Style::kHidden) return;
  if (std::exchange(has_shown_, true) && is_reasoning != in_reasoning_) Print(lines_.Add("\n\n"));
  in_reasoning_ = is_reasoning;
  Print(style_ == Style::kWrapped ? lines_.Add(text) : std::string(text));
}

void AnswerDisplay::Print(std::string_view text) const {
  if (!in_reasoning_) {
    Write(stdout, text);
    std::fflush(stdout);
  } else if (!text.empty()) {
    PrintError("{}", Dimmed(text));
  }
}

}  // namespace kvasir
