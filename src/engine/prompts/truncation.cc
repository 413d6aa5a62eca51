#include "engine/prompts/truncation.h"

#include <algorithm>
#include <numeric>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "engine/prompts/chat_cuts.h"
#include "text/chat/history_fit.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// Estimated lengths place the cuts (chat_cuts.h), and rendering decides whether one makes room.
class ChatCutter {
 public:
  ChatCutter(const ChatTemplate& chat_template, const Tokenizer& tokenizer, const ChatInput& chat,
             const PromptOptions& options)
      : template_(chat_template),
        tokenizer_(tokenizer),
        chat_(chat),
        options_(options),
        messages_(chat.messages.items()),
        first_(std::ranges::find_if_not(messages_, IsInstruction) - messages_.begin()),
        context_(options.context_tokens) {}

  TruncatedChat Truncate(std::optional<uint32_t> max_tokens) {
    if (first_ == messages_.size()) return After(first_);
    const int64_t asked = RoomForAnswer(options_.context_tokens, max_tokens);
    // Some templates take quadratic time, so a chat of many contexts is never rendered whole.
    const bool is_small = chat_.messages.weight() < kSmallBytesPerToken * context_;
    if (is_small && Leaves(first_, asked)) return After(first_);
    Estimate();
    if (!is_small && std::reduce(lengths_.begin(), lengths_.end()) < 2 * context_ &&
        Leaves(first_, asked))
      return After(first_);

    jinja::ValueList fixed(messages_.begin(), messages_.begin() + static_cast<ptrdiff_t>(first_));
    fixed.push_back(PlainMessage("user", "?"));
    room_ = std::max<int64_t>(context_ - CountOther(std::move(fixed), chat_.tools), 0);
    return After(ChooseCut(asked));
  }

 private:
  static constexpr int64_t kSmallBytesPerToken = 16;
  static constexpr size_t kMaxKeptSteps = 8;  // Two fill the context, unless estimates are far off.

  // The answer always gets the room that it `needs`. Turns before the anchor stay only while it has
  // `enough`, and they go earlier if a cut at a whole step gives it `plenty`.
  size_t ChooseCut(int64_t asked) const {
    // Only three sizes, so that the steps stay in place if the limit varies between requests.
    const int64_t reserve = std::max<int64_t>(1, room_ / (asked <= context_ / 8 ? 8
                                                          : asked <= room_ / 4  ? 4
                                                                                : 2));
    const int64_t needs = std::max<int64_t>(1, std::min(asked, room_ / 2));
    const int64_t enough = std::max(needs, room_ / 8);
    const int64_t plenty = std::max(needs, reserve);
    const ChatCuts places(messages_, first_, lengths_);
    const size_t anchor = FindAnchor(places, needs);
    if (!Leaves(anchor, enough)) return anchor;
    // room_ has lost the frame of one message, which the lengths include too.
    const int64_t history = room_ + framing_;
    // Smaller steps are needed only if the estimates are too low.
    for (int64_t step = (room_ - reserve) * 5 / 8; step > 0; step /= 2) {
      std::vector<size_t> cuts = places.Replay({step, history - enough, history - needs});
      std::erase_if(cuts, [anchor](size_t cut) { return cut > anchor; });
      if (cuts.empty() || !Leaves(cuts.back(), enough)) continue;
      size_t chosen = cuts.size() - 1;
      while (chosen > 0 && cuts.size() - chosen < kMaxKeptSteps && Leaves(cuts[chosen - 1], plenty))
        --chosen;
      return cuts[chosen];
    }
    return anchor;
  }

  // The first anchor that leaves `tokens`, or else the deepest cut.
  size_t FindAnchor(const ChatCuts& places, int64_t tokens) const {
    const std::vector<size_t> anchors = places.Anchors(messages_.size());
    return *std::find_if(anchors.begin(), anchors.end() - 1, [&](size_t anchor) {
      const bool is_worth_rendering = places.KeptTokens(anchor, messages_.size()) < 2 * context_;
      return is_worth_rendering && Leaves(anchor, tokens);
    });
  }

  // A chat that the template refuses counts as too long.
  int64_t Count(const ChatInput& chat, const PromptOptions& options) const {
    return static_cast<int64_t>(
        CountChatTokens(template_, tokenizer_, chat, options).value_or(context_ + 1));
  }

  int64_t CountOther(jinja::ValueList messages,
                     const jinja::Value& tools = jinja::Value::None()) const {
    ChatInput other = chat_;
    other.messages = jinja::Value::Sequence(std::move(messages));
    other.tools = tools;
    other.add_generation_prompt = true;
    return Count(other, {.context_tokens = options_.context_tokens, .images = options_.images});
  }

  int64_t CountText(std::string_view text) const {
    text = text.substr(0, kSmallBytesPerToken * context_);
    const auto tokens = tokenizer_.Encode(text, {/*parse_special=*/false, false}, chat_.stop);
    return tokens.ok() ? std::ssize(*tokens) : 0;
  }

  bool Leaves(size_t cut, int64_t tokens) const {
    ChatInput rest = chat_;
    rest.messages = After(cut).messages;
    return Count(rest, options_) + tokens <= context_;
  }

  void Estimate() {
    const jinja::Value question = PlainMessage("user", "?"),
                       answer = PlainMessage("assistant", "!");
    const jinja::Value reasoned =
        answer.With("reasoning_content", UntrustedString("a b c d e f g h"));
    const int64_t one = CountOther({question}), three = CountOther({question, answer, question});
    const bool keeps_reasoning = CountOther({question, reasoned, question}) > three;
    framing_ = std::max<int64_t>((three - one) / 2 - 1, 1);
    const size_t last_turn = TurnOf(messages_.size() - 1);
    lengths_.resize(messages_.size());
    for (size_t i = first_; i < messages_.size(); ++i) {
      std::string text(StringMember(messages_[i], "content"));
      if (keeps_reasoning || i > last_turn) text += StringMember(messages_[i], "reasoning_content");
      for (const jinja::Value& call : ArrayMember(messages_[i], "tool_calls")) {
        if (const jinja::Value* const function = FindMember(call, "function"))
          text += jinja::ToText(*function).view();
      }
      const bool has_images = FindImageMark(text).has_value();
      if (has_images && chat_.stop && chat_.stop()) return;
      lengths_[i] = framing_ + (has_images ? std::max<int64_t>(
                                                 CountOther({PlainMessage("user", text)}) - one, 0)
                                           : CountText(text));
    }
  }

  // The index of the question that begins the turn of this message, or else of the first message.
  size_t TurnOf(size_t index) const {
    while (index > first_ && !BeginsTurn(messages_, index)) --index;
    return index;
  }

  // The distinct instructions among the messages before `cut`, newest first. Some agents add one in
  // every step, so they get only a quarter of the room.
  jinja::ValueList LateInstructions(size_t cut, size_t question) const {
    jinja::ValueList kept;
    std::set<std::string_view> seen;
    int64_t left = room_ / 4;
    for (size_t i = cut; i-- > first_ && left > 0;) {
      const bool is_whole = IsInstruction(messages_[i]);
      const std::string_view text =
          StringMember(messages_[i], is_whole ? "content" : kMergedInstructions);
      if (i == question || text.empty() || !seen.insert(text).second) continue;
      left -= is_whole ? lengths_[i] : framing_ + CountText(text);
      if (left >= 0) kept.push_back(is_whole ? messages_[i] : PlainMessage("system", text));
    }
    return kept;
  }

  TruncatedChat After(size_t cut) const {
    if (cut == first_) return {chat_.messages};
    const size_t question = TurnOf(cut);
    const auto head = messages_.first(first_), tail = messages_.subspan(cut);
    const jinja::ValueList late = LateInstructions(cut, question);
    jinja::ValueList kept(head.begin(), head.end());
    kept.insert(kept.end(), late.rbegin(), late.rend());
    if (question < cut && BeginsTurn(messages_, question)) kept.push_back(messages_[question]);
    kept.insert(kept.end(), tail.begin(), tail.end());
    const size_t dropped_count = std::max<size_t>(messages_.size() - kept.size(), 1);
    return {jinja::Value::Sequence(std::move(kept)), dropped_count};
  }

  const ChatTemplate& template_;
  const Tokenizer& tokenizer_;
  const ChatInput& chat_;
  const PromptOptions& options_;
  const std::span<const jinja::Value> messages_;
  const size_t first_;  // The first message after the leading instructions.
  const int64_t context_;
  std::vector<int64_t> lengths_;  // Estimated tokens, by message.
  int64_t framing_ = 0;           // The tokens that the template adds to a message.
  int64_t room_ = 0;              // The context without tools and leading instructions.
};

}  // namespace

StatusOr<TruncatedChat> TruncateChat(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                     const ChatInput& chat, const PromptOptions& options,
                                     std::optional<uint32_t> max_tokens) {
  if (chat.messages.items().size() < 2) return TruncatedChat{chat.messages};
  TruncatedChat result = ChatCutter(chat_template, tokenizer, chat, options).Truncate(max_tokens);
  if (chat.stop && chat.stop()) return MakeStatus(StatusCode::kCancelled, "truncation was stopped");
  return result;
}

}  // namespace kvasir
