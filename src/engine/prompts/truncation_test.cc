// Random chats grow request by request, and each request is truncated. A letter is a token.
#include "engine/prompts/truncation.h"

#include <absl/strings/escaping.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "engine/letters_for_test.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

class TruncationTest : public ::testing::Test {
 protected:
  static constexpr int64_t kContext = 1024;
  using Numbers = std::vector<size_t>;  // Indices of messages_.

  enum class Style { kShortTurns, kLongAnswers, kPastedTexts, kToolCalls, kImages, kMixed };

  struct Turn {
    size_t question;
    Numbers request_ends;  // Each request has the messages before its end.
  };

  void Begin(int64_t system_tokens) {
    messages_.clear();
    Say("system", system_tokens);
  }

  void Say(std::string_view role, int64_t tokens, const std::string& image = "") {
    messages_.push_back(
        jinja::Value::Dict({{"role", UntrustedString(role)},
                            {"content", UntrustedString(image + std::string(tokens, 'x'))},
                            {"number", jinja::Value::Int(std::ssize(messages_))}}));
  }

  void Call(int64_t result_tokens) {
    const std::string id = fmt::format("call{}", messages_.size());
    const std::string calls =
        fmt::format(R"([{{"id": "{}", "function": {{"name": "read", "arguments": {{}}}}}}])", id);
    Say("assistant", 0);
    messages_.back() = messages_.back().With("tool_calls", jinja::ParseJson(calls).value());
    Say("tool", result_tokens);
    messages_.back() = messages_.back().With("tool_call_id", UntrustedString(id));
  }

  // The mark of a GIF of one pixel, which takes 256 tokens.
  std::string Image() {
    using namespace std::string_literals;
    const std::string file = "GIF87a\1\0\1\0\x80\0\0\0\0\0\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;"s;
    return files_.Add({"dot", UntrustedString(absl::Base64Escape(file))});
  }

  Turn AddTurn(Style style, Rng& rng) {
    if (style == Style::kMixed) style = static_cast<Style>(rng.Below(5));
    const bool is_special = rng.Below(3) == 0;
    Turn turn = {messages_.size(), {}};
    Say("user",
        style == Style::kPastedTexts && is_special ? rng.Between(200, 850) : rng.Between(5, 20),
        style == Style::kImages && is_special ? Image() : "");
    turn.request_ends.push_back(messages_.size());
    const int64_t call_count = style == Style::kToolCalls ? rng.Between(0, is_special ? 9 : 2) : 0;
    for (int64_t i = 0; i < call_count; ++i) {
      Call(rng.Between(5, 300));
      turn.request_ends.push_back(messages_.size());
    }
    Say("assistant", style == Style::kLongAnswers ? rng.Between(200, 390) : rng.Between(10, 40));
    return turn;
  }

  // The system message, and the messages from `begin` to before `end`.
  static Numbers SystemAnd(size_t begin, size_t end) {
    Numbers numbers(1 + end - begin);
    std::iota(numbers.begin() + 1, numbers.end(), begin);
    return numbers;
  }

  ChatInput ChatOf(const Numbers& numbers) const {
    jinja::ValueList list;
    for (const size_t number : numbers) list.push_back(messages_[number]);
    ChatInput chat;
    chat.messages = jinja::Value::Sequence(std::move(list));
    return chat;
  }

  int64_t Tokens(const Numbers& numbers) const {
    ImageReader reader(settings_, files_, {});
    return static_cast<int64_t>(
        CountChatTokens(template_, *tokenizer_, ChatOf(numbers), {.images = &reader}).value());
  }

  bool Fits(const Numbers& numbers) const {
    return Tokens(numbers) + RoomForAnswer(kContext, max_tokens_) <= kContext;
  }

  // What stays of the request that has the messages before `end`.
  Numbers Kept(size_t end) const {
    ImageReader reader(settings_, files_, {});
    const TruncatedChat rest =
        TruncateChat(template_, *tokenizer_, ChatOf(SystemAnd(1, end)),
                     {.context_tokens = kContext, .images = &reader}, max_tokens_)
            .value();
    Numbers numbers;
    for (const jinja::Value& message : rest.messages.items())
      numbers.push_back(FindMember(message, "number")->as_int());
    EXPECT_EQ(rest.dropped_count, end - numbers.size());
    return numbers;
  }

  // The first of the consecutive messages with which `kept` ends.
  static size_t CutOf(const Numbers& kept) {
    size_t at = kept.size() - 1;
    while (at > 1 && kept[at - 1] + 1 == kept[at]) --at;
    return kept[at];
  }

  void ExpectRightCut(const Numbers& kept, size_t previous_question, size_t question,
                      size_t end) const {
    const auto keeps = [&](const Numbers& part) { return std::ranges::includes(kept, part); };
    ASSERT_TRUE(keeps({0, question}) && kept.back() == end - 1);
    EXPECT_NE(StringMember(messages_[CutOf(kept)], "role"), "tool") << "it has lost its call";
    // All messages, the previous turn, the last turn, and its last two rounds or the last one.
    std::vector<Numbers> parts = {SystemAnd(1, end), SystemAnd(previous_question, end),
                                  SystemAnd(question, end)};
    for (const size_t count : {4, 2}) {
      if (end <= question + count) continue;
      Numbers& part = parts.emplace_back(SystemAnd(end - count, end));
      part.insert(part.begin() + 1, question);
    }
    const auto fitting =
        std::ranges::find_if(parts, [&](const Numbers& part) { return Fits(part); });
    if (fitting == parts.end()) return;
    EXPECT_TRUE(keeps(*fitting)) << "it has dropped a message from " << fitting->at(1) << " on";
    EXPECT_TRUE(Fits(kept));
  }

  struct Cost {
    int64_t cut_count = 0;
    int64_t needless_cut_count = 0;  // The cut before would have left room.
    int64_t recomputed_tokens = 0;
  };

  // REQUIRES: the turns of this style have no calls.
  Cost CostOf(Style style, int turn_count, Rng& rng) {
    Cost cost;
    size_t cut = 1;
    for (int i = 0; i < turn_count; ++i) {
      const size_t end = AddTurn(style, rng).request_ends.back();
      const size_t next = CutOf(Kept(end));
      if (next == cut) continue;
      EXPECT_GT(next, cut);
      ++cost.cut_count;
      cost.needless_cut_count += Fits(SystemAnd(cut, end)) ? 1 : 0;
      cost.recomputed_tokens += Tokens(SystemAnd(next, end - 1));
      cut = next;
    }
    return cost;
  }

  static ImageSettings LargeImages() {
    ImageSettings settings;
    settings.row_pixels = 2;
    settings.side = 32;
    settings.max_rows = 256;
    settings.marker = "img";
    settings.placeholder = "<|im_end|>";
    return settings;
  }

  const ImageSettings settings_ = LargeImages();
  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  // Truncation measures the template with the messages "?" and "!", so those need a token too.
  const ChatTemplate template_ =
      ChatTemplate::Parse(
          "{% for m in messages %}{{ m.role[0] }}{% if m.content is string %}"
          "{{ m.content | replace('?', 'q') | replace('!', 'q') }}"
          "{% else %}{% for p in m.content %}{{ 'img' if p.type == 'image' else p.text }}"
          "{% endfor %}{% endif %}{% for call in m.tool_calls %}call{{ call.function | tojson }}"
          "{% endfor %}<|im_end|>{% endfor %}{% if add_generation_prompt %}head{% endif %}")
          .value();
  ChatImages files_;
  jinja::ValueList messages_;
  std::optional<uint32_t> max_tokens_;
};

TEST_F(TruncationTest, ThePreviousTurnStaysWheneverItFits) {
  using enum Style;
  const std::optional<uint32_t> limits[] = {std::nullopt, 1, 200, 300};
  for (const uint64_t seed : TestSeeds(8)) {
    Rng rng(seed);
    for (const Style style :
         {kShortTurns, kLongAnswers, kPastedTexts, kToolCalls, kImages, kMixed}) {
      max_tokens_ = limits[seed % std::size(limits)];
      Begin(rng.Between(1, 300));
      size_t previous_question = 1;
      while (messages_.size() < 60) {
        const Turn turn = AddTurn(style, rng);
        for (const size_t end : turn.request_ends) {
          SCOPED_TRACE(
              fmt::format("seed {}, style {}, {} messages", seed, static_cast<int>(style), end));
          ExpectRightCut(Kept(end), previous_question, turn.question, end);
          if (HasFailure()) return;
        }
        previous_question = turn.question;
      }
    }
  }
}

TEST_F(TruncationTest, ADocumentStaysWithTheQuestionThatWasSentAfterIt) {
  Begin(10);
  for (int i = 0; i < 10; ++i) {
    Say("user", 20);
    Say("assistant", 20);
  }
  const size_t document = messages_.size();
  Say("user", 600);
  for (const char* const role : {"user", "assistant", "user"}) Say(role, 20);
  const size_t cut = CutOf(Kept(messages_.size()));
  EXPECT_GT(cut, 1u);
  EXPECT_LE(cut, document);
}

TEST_F(TruncationTest, LaterTurnsReuseACutWhileItLeavesRoom) {
  using enum Style;
  for (const uint64_t seed : TestSeeds(3)) {
    Rng rng(seed);
    for (const Style style : {kShortTurns, kLongAnswers, kPastedTexts, kImages}) {
      SCOPED_TRACE(fmt::format("seed {}, style {}", seed, static_cast<int>(style)));
      Begin(rng.Between(1, 300));
      const Cost cost = CostOf(style, 40, rng);
      EXPECT_GT(cost.cut_count, 0);
      EXPECT_EQ(cost.needless_cut_count, 0);
    }
  }
}

// A cut drops 5/8 of the history, so 3 tokens are recomputed for every 5 new ones.
TEST_F(TruncationTest, ShortTurnsAreRecomputedLessThanOnce) {
  Rng rng(1);
  Begin(10);
  const Cost cost = CostOf(Style::kShortTurns, 150, rng);
  EXPECT_LE(cost.cut_count, 15);
  EXPECT_LE(5 * cost.recomputed_tokens, 3 * Tokens(SystemAnd(1, messages_.size())));
}

TEST_F(TruncationTest, IfTwoLongAnswersFitAtMostEverySecondTurnIsCut) {
  for (const std::optional<uint32_t> limit : {std::optional<uint32_t>(), {1}, {200}, {300}}) {
    max_tokens_ = limit;
    const int64_t longest =
        (kContext - std::max<int64_t>(limit.value_or(0), kContext / 8)) / 2 - 30;
    for (int64_t tokens = longest; tokens > 150; tokens -= 20) {
      Begin(10);
      size_t cut = 1;
      bool was_cut = false;
      for (int turn = 0; turn < 12; ++turn) {
        Say("user", 10);
        const size_t next = CutOf(Kept(messages_.size()));
        EXPECT_FALSE(was_cut && next != cut) << limit.value_or(0) << ", answers of " << tokens;
        // The first cut may come a turn late, because a whole chat needs less room to stay.
        was_cut = next != cut && cut > 1;
        cut = next;
        Say("assistant", tokens);
      }
      EXPECT_GT(cut, 1u);
    }
  }
}

}  // namespace
}  // namespace kvasir
