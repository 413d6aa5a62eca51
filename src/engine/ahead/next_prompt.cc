#include "engine/ahead/next_prompt.h"

#include <algorithm>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

// No tokenizer joins both to the text before them, and no template trims them away.
constexpr std::string_view kSomeWords = "~", kOtherWords = "0";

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

std::optional<Prompt> PredictNextPrompt(const ChatWithWords& chat, std::string_view computed,
                                        const PromptPlaces& asked) {
  const std::optional<RenderedChat> next = chat(kSomeWords, /*text_only=*/true);
  computed = computed.substr(0, computed.find_last_not_of(" \t\r\n") + 1);
  if (!next.has_value() || next->text.view().starts_with(computed)) return std::nullopt;
  std::optional<Prompt> prompt = PromptBeforeWords(chat);
  if (!prompt.has_value() || prompt->tokens.empty()) return std::nullopt;
  // The last question may still be edited. Beyond that, only the end is worth a checkpoint.
  prompt->places = asked;
  prompt->places.turn_tokens = 0;
  prompt->places.header_tokens = static_cast<uint32_t>(prompt->tokens.size()) - 1;
  return prompt;
}

}  // namespace kvasir
