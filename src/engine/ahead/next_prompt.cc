#include "engine/ahead/next_prompt.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "text/chat/image_marks.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// No tokenizer joins both to the text before them, and no template trims them away.
constexpr std::string_view kSomeWords = "~", kOtherWords = "0";
constexpr size_t kRecentQuestions = 3;

}  // namespace

std::optional<Prompt> PromptBeforeWords(const ChatWithWords& chat) {
  std::optional<RenderedChat> one = chat(kSomeWords, /*text_only=*/false);
  if (!one.has_value()) return std::nullopt;
  const std::optional<RenderedChat> other = chat(kOtherWords, /*text_only=*/false);
  if (!other.has_value()) return std::nullopt;
  Prompt& prompt = one->prompt;
  std::vector<TokenId>& tokens = prompt.tokens;
  const std::vector<TokenId>& others = other->prompt.tokens;
  tokens.erase(std::mismatch(tokens.begin(), tokens.end(), others.begin(), others.end()).first,
               tokens.end());
  // A template may put images behind the words.
  for (; !prompt.images.empty() && prompt.images.back().end() > tokens.size();
       prompt.images.pop_back()) {
    tokens.resize(std::min<size_t>(tokens.size(), prompt.images.back().offset));
  }
  return std::move(prompt);
}

std::optional<Prompt> PredictNextPrompt(const ChatWithWords& chat,
                                        std::optional<std::string_view> computed,
                                        const PromptPlaces& asked) {
  if (computed.has_value()) {
    const std::optional<RenderedChat> next = chat(kSomeWords, /*text_only=*/true);
    const std::string_view kept = computed->substr(0, computed->find_last_not_of(" \t\r\n") + 1);
    if (!next.has_value() || next->text.view().starts_with(kept)) return std::nullopt;
  }
  std::optional<Prompt> prompt = PromptBeforeWords(chat);
  if (!prompt.has_value() || prompt->tokens.empty()) return std::nullopt;
  // The last question may still be edited. Beyond that, only the end is worth a checkpoint.
  prompt->places = asked;
  prompt->places.turn_tokens = 0;
  prompt->places.AddMark(std::exchange(prompt->places.document_tokens, 0));
  prompt->places.header_tokens = static_cast<uint32_t>(prompt->tokens.size()) - 1;
  return prompt;
}

// A cut that comes a turn later than predicted still finds the KV, because cuts do not move. So the
// guess errs on the long side.
std::optional<Prompt> PredictAfterLongQuestion(const ChatWithWords& chat,
                                               std::span<const std::string_view> questions,
                                               std::string_view computed,
                                               const PromptPlaces& asked) {
  std::string longest;
  for (std::string_view rest : questions.last(std::min(questions.size(), kRecentQuestions))) {
    std::string text;
    while (const std::optional<FoundMark> mark = FindImageMark(rest)) {
      text += rest.substr(0, mark->begin);
      rest.remove_prefix(mark->end);
    }
    if (text.append(rest).size() > longest.size()) longest = std::move(text);
  }
  const std::string filler =
      " " + longest + " " + RepairUtf8(longest.substr(0, longest.size() / 2));
  const auto longer = [&](std::string_view words, bool text_only) {
    return chat(std::string(words) + filler, text_only);
  };
  return PredictNextPrompt(longer, computed, asked);
}

}  // namespace kvasir
