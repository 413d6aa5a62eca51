#include "api/prompt/cut_texts.h"

#include <algorithm>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "engine/prompts/truncation.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// A text, with up to a context of its tokens from the end that stays.
struct MeasuredText {
  std::string_view text;
  KeptEnd kept = KeptEnd::kEnd;
  std::vector<TokenId> tokens = {};

  Status Measure(const Tokenizer& tokenizer, bool parse_special, size_t context_tokens,
                 const StopCheck& stop) {
    KV_ASSIGN_OR_RETURN(tokens,
                        tokenizer.EncodeUpTo(text, parse_special, {context_tokens, kept}, stop));
    return OkStatus();
  }

  // About `count` tokens of the text, in whole characters.
  std::string_view Part(const Tokenizer& tokenizer, size_t count) const {
    if (count >= tokens.size()) return text;
    const std::span<const TokenId> all = tokens;
    size_t bytes = 0;
    for (const TokenId token : kept == KeptEnd::kEnd ? all.last(count) : all.first(count))
      bytes += tokenizer.TokenBytes(token).size();
    bytes = std::min(bytes, text.size());
    const auto edge = [&] { return kept == KeptEnd::kEnd ? text.size() - bytes : bytes; };
    while (bytes > 0 && edge() < text.size() && (text[edge()] & 0xC0) == 0x80) --bytes;
    return kept == KeptEnd::kEnd ? text.substr(edge()) : text.substr(0, edge());
  }
};

// The largest length with which the texts have at most `budget` tokens together.
size_t LengthWithin(std::span<const MeasuredText> texts, size_t budget) {
  std::vector<size_t> lengths;
  lengths.reserve(texts.size());
  for (const MeasuredText& text : texts) lengths.push_back(text.tokens.size());
  std::ranges::sort(lengths);
  for (size_t i = 0; i < lengths.size(); ++i) {
    const size_t share = budget / (lengths.size() - i);
    if (lengths[i] > share) return share;
    budget -= lengths[i];
  }
  return SIZE_MAX;
}

// Finds a length for the texts with which the prompt fits. `count` gives the tokens of the prompt whose
// texts have at most that length. Tokens join at the edges of texts, so only counting tells.
std::optional<size_t> FindLength(std::span<const MeasuredText> texts, uint32_t context_tokens,
                                 const std::function<uint64_t(size_t length)>& count) {
  constexpr int kMaxTries = 4;
  // Templates may refuse or leave out an empty text, so the frame is measured with short ones.
  const uint64_t least = count(1);
  if (least >= context_tokens) return std::nullopt;
  const auto text_count = static_cast<uint64_t>(
      std::ranges::count_if(texts, [](const MeasuredText& text) { return !text.tokens.empty(); }));
  const uint64_t frame = least - std::min(least, text_count);
  // Beside large tools or images, the texts and the answer halve what is left.
  const uint64_t room =
      std::min<uint64_t>(RoomForAnswer(context_tokens, std::nullopt), (context_tokens - frame) / 2);
  const uint64_t target = context_tokens - std::max<uint64_t>(room, 1);
  uint64_t budget = target - frame;
  for (int i = 1; i <= kMaxTries; ++i) {
    const size_t length = LengthWithin(texts, budget);
    if (length == 0) break;
    const uint64_t tokens = count(length);
    if (tokens <= target || (i == kMaxTries && tokens < context_tokens)) return length;
    budget -= std::min(budget / 2, tokens - target);
  }
  return std::nullopt;
}

// The text behind the last image.
std::string_view CuttablePart(std::string_view content) {
  size_t begin = 0;
  while (const std::optional<FoundMark> mark = FindImageMark(content, begin)) begin = mark->end;
  return content.substr(begin);
}

}  // namespace

StatusOr<size_t> CutLongMessages(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                 const PromptOptions& options, std::string_view kept_text,
                                 ChatInput* chat) {
  const StatusOr<uint64_t> whole = CountChatTokens(chat_template, tokenizer, *chat, options);
  if (whole.value_or(0) < options.context_tokens) return size_t{0};
  const jinja::ValueList messages = chat->messages.items();
  std::vector<MeasuredText> texts;
  texts.reserve(messages.size());
  for (const jinja::Value& message : messages) {
    const std::string_view content = StringMember(message, "content");
    texts.push_back({content == kept_text ? "" : CuttablePart(content)});
    KV_RETURN_IF_ERROR(texts.back().Measure(tokenizer, false, options.context_tokens, chat->stop));
  }
  const auto cut_to = [&](size_t length) {
    jinja::ValueList cut = messages;
    for (size_t i = 0; i < cut.size(); ++i) {
      if (texts[i].tokens.size() <= length) continue;
      std::string content(StringMember(cut[i], "content"));
      content.resize(content.size() - texts[i].text.size());
      content += texts[i].Part(tokenizer, length);
      cut[i] = cut[i].With("content", UntrustedString(content));
    }
    return jinja::Value::Sequence(std::move(cut));
  };
  const std::optional<size_t> length = FindLength(texts, options.context_tokens, [&](size_t tried) {
    ChatInput shorter = *chat;
    shorter.messages = cut_to(tried);
    return CountChatTokens(chat_template, tokenizer, shorter, options).value_or(UINT32_MAX);
  });
  if (chat->stop && chat->stop()) return MakeStatus(StatusCode::kCancelled, "the cut was stopped");
  if (!length.has_value()) return size_t{0};
  chat->messages = cut_to(*length);
  return static_cast<size_t>(std::ranges::count_if(
      texts, [&](const MeasuredText& text) { return text.tokens.size() > *length; }));
}

StatusOr<bool> CutPromptAndSuffix(const ServedModel& model, bool parse_special,
                                  const StopCheck& stop, const CountOfCompletion& count,
                                  std::string* prompt, std::string* suffix) {
  if (count(*prompt, *suffix) < model.context_tokens) return false;
  const Tokenizer& tokenizer = model.text->tokenizer();
  std::vector<MeasuredText> texts = {{*prompt, KeptEnd::kEnd}, {*suffix, KeptEnd::kStart}};
  for (MeasuredText& text : texts)
    KV_RETURN_IF_ERROR(text.Measure(tokenizer, parse_special, model.context_tokens, stop));
  const std::optional<size_t> length = FindLength(texts, model.context_tokens, [&](size_t tried) {
    return count(texts[0].Part(tokenizer, tried), texts[1].Part(tokenizer, tried));
  });
  if (!length.has_value()) return false;
  *prompt = std::string(texts[0].Part(tokenizer, *length));
  *suffix = std::string(texts[1].Part(tokenizer, *length));
  return true;
}

}  // namespace kvasir
