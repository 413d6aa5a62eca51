#include "engine/prompts/document_end.h"

#include <algorithm>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {
namespace {

constexpr uint32_t kMinDocumentTokens = 256;
constexpr uint32_t kMaxQuestionTokens = 512;
constexpr uint32_t kMaxClosingTokens = 4;  // A template writes them after a message.
constexpr size_t kMaxCueBytes = 32;        // Such as "Answer:", with those tokens.
constexpr size_t kMaxAskingBytes = 400;    // A question that a cue or its options follow.

bool HasQuestionMark(std::string_view text) {
  return text.find('?') != std::string_view::npos || text.find("？") != std::string_view::npos;
}

// The offset of the last separator that more than white space follows, or npos.
size_t LastBreakIn(std::string_view text, std::string_view separator) {
  return text.substr(0, text.find_last_not_of(" \t\r\n") + 1).rfind(separator);
}

// The offset of the separator before the question, or npos.
size_t BreakBeforeQuestion(std::string_view text, std::string_view separator) {
  size_t found = LastBreakIn(text, separator);
  for (size_t at = found; at != std::string_view::npos && !HasQuestionMark(text.substr(at));) {
    const bool is_cue = text.size() - at <= kMaxCueBytes;
    at = LastBreakIn(text.substr(0, at), separator);
    if (at == std::string_view::npos || text.size() - at > kMaxAskingBytes) break;
    if (is_cue || HasQuestionMark(text.substr(at))) found = at;
  }
  return found;
}

}  // namespace

uint32_t FindDocumentEnd(const Tokenizer& tokenizer, const Prompt& prompt) {
  const PromptPlaces& places = prompt.places;
  const uint32_t end = places.header_tokens != 0 ? places.header_tokens
                                                 : static_cast<uint32_t>(prompt.tokens.size());
  const uint32_t first = std::max(places.question_tokens + kMinDocumentTokens,
                                  end - std::min(end, kMaxQuestionTokens));
  uint32_t marked = 0;
  for (const uint32_t mark : places.marks) {
    if (mark >= first && mark + kMaxClosingTokens < end) marked = std::max(marked, mark);
  }
  if (marked != 0) return marked;
  std::string text;
  std::vector<size_t> token_ends;
  for (uint32_t i = first; i < end; ++i) {
    text += tokenizer.TokenBytes(prompt.tokens[i]);
    token_ends.push_back(text.size());
  }
  for (const std::string_view separator : {"\n\n", "\r\n\r\n", "\n", ". ", "。"}) {
    const size_t at = BreakBeforeQuestion(text, separator);
    if (at == std::string_view::npos) continue;
    if (!separator.ends_with('\n') && !HasQuestionMark(std::string_view(text).substr(at))) continue;
    return first +
           static_cast<uint32_t>(std::ranges::upper_bound(token_ends, at) - token_ends.begin());
  }
  return 0;
}

}  // namespace kvasir
