#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "engine/scheduler/sequence.h"
#include "text/chat/answer_parser.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace {

// The vocabulary has no tokens for the markers, so they are cut everywhere.
class SequenceThoughtsTest : public testing::Test {
 protected:
  std::unique_ptr<Sequence> Create(std::vector<std::string> stops, int64_t budget_tokens) const {
    SequenceOptions options;
    options.stops = std::move(stops);
    options.thoughts = ThoughtTracker(format_, *tokenizer_, {.budget_tokens = budget_tokens});
    return *Sequence::Create(*tokenizer_, vocab_size_, 1000, tokenizer_->Encode("hello"), options);
  }

  std::vector<TokenId> RandomAnswer(Rng& rng) const {
    constexpr std::string_view kParts[] = {"<think>", "</think>", "</thi", "<",
                                           "\n",      "ab",       "b",     "é"};
    std::string text = rng.Below(2) == 0 ? "\n<think>" : "";
    for (uint64_t i = rng.Below(10); i > 0; --i) text += kParts[rng.Below(std::size(kParts))];
    return tokenizer_->Encode(text, {.add_bos = false});
  }

  // The thoughts and the content, as the parser reads them from the text of the sequence.
  std::pair<std::string, std::string> Read(std::vector<std::string> stops,
                                           const std::vector<TokenId>& answer) const {
    const std::unique_ptr<Sequence> sequence = Create(std::move(stops), -1);
    std::string text;
    for (const TokenId token : answer) {
      if (!sequence->finished()) text += sequence->Append(token);
    }
    text += sequence->Cancel();
    AnswerParser parser({format_, {}, ""});
    std::vector<AnswerEvent> events = parser.Feed(text);
    for (const AnswerEvent& event : parser.Finish()) events.push_back(event);
    std::pair<std::string, std::string> parts;
    for (const AnswerEvent& event : events) {
      (event.kind == AnswerEvent::Kind::kReasoning ? parts.first : parts.second) += event.text;
    }
    return parts;
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = SmallBpeVocabulary().Create();
  const uint32_t vocab_size_ = static_cast<uint32_t>(tokenizer_->vocab_size());
  const AnswerFormat format_ = FindAnswerFormat(std::string_view("</think>"));
};

TEST_F(SequenceThoughtsTest, AStopStringCutsTheContentThatTheParserFinds) {
  Rng rng(1);
  for (int round = 0; round < 500; ++round) {
    const std::vector<TokenId> answer = RandomAnswer(rng);
    const auto [thoughts, content] = Read({}, answer);
    for (const std::string stop : {"<", "\n", "bb", "é", ">"}) {
      EXPECT_EQ(Read({stop}, answer), std::pair(thoughts, content.substr(0, content.find(stop))))
          << stop << " in " << tokenizer_->Decode(answer);
    }
  }
}

TEST_F(SequenceThoughtsTest, TheBudgetDictatesTheSameTokensBehindGuesses) {
  Rng rng(2);
  const std::vector<float> logits(vocab_size_);
  SamplerScratch scratch(vocab_size_);
  int dictated_count = 0;
  for (int round = 0; round < 200; ++round) {
    const auto budget = static_cast<int64_t>(rng.Below(8));
    const std::unique_ptr<Sequence> guessing = Create({}, budget), stepping = Create({}, budget);
    for (const TokenId wanted : RandomAnswer(rng)) {
      const std::optional<TokenId> dictated = stepping->ForcedToken();
      EXPECT_EQ(guessing->Choose(logits, scratch, stepping->generated()),
                dictated.value_or(TokenId{0}));
      dictated_count += dictated.has_value() ? 1 : 0;
      stepping->Append(dictated.value_or(wanted));
    }
  }
  EXPECT_GT(dictated_count, 100);
}

}  // namespace
}  // namespace kvasir
