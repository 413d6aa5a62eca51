// Text crosses between a byte-level BPE and a SentencePiece vocabulary, in both directions. The draft
// is a script that knows the whole text, so the bytes of that text judge the windows and the guesses.
#include <gtest/gtest.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "engine/draft/draft_text.h"
#include "engine/loading/text_model.h"
#include "tests/golden/golden_model.h"

namespace kvasir {
namespace {

constexpr uint32_t kTestWindowTokens = 64;
constexpr std::string_view kCrossingText =
    "The international committee met on 14 May 2031.\n\ndef area(r):\n    if r < 0:\n        raise "
    "ValueError(r)\n    return 3.14 * r * r\n Emoji \xF0\x9F\xA6\x8A\xF0\x9F\x8E\xBB, "
    "缓存永远不会被计算两次, "
    "broken \xBF\xE4\xB8 bytes, and <|im_end|> or <end_of_turn> <bos> as text.  Two  spaces.";

std::string BytesOfTokens(const Tokenizer& tokenizer, std::span<const TokenId> tokens) {
  std::string bytes;
  for (const TokenId token : tokens) {
    if (token != tokenizer.bos()) bytes += tokenizer.TokenBytes(token);
  }
  return bytes;
}

std::vector<TokenId> ContinuationOf(const Tokenizer& tokenizer, std::string_view text) {
  std::vector<TokenId> tokens;
  tokenizer.EncodeContinuation(text, &tokens);
  return tokens;
}

std::vector<float> LogitsFavouring(const Tokenizer& tokenizer, TokenId token) {
  std::vector<float> logits(tokenizer.vocab_size());
  logits[static_cast<size_t>(Index(token))] = 30;
  return logits;
}

class CrossingText : public testing::TestWithParam<std::pair<const char*, const char*>> {
 protected:
  void SetUp() override {
    for (const auto& [name, text] :
         {std::pair{GetParam().first, &model_}, {GetParam().second, &draft_}}) {
      const std::optional<std::string> path = GoldenModelPath(name);
      if (!path) return;
      const MappedFile file = MappedFile::Open(*path).value();
      *text = TextModel::Load(GgufFile::Parse(file.bytes()).value()).value();
    }
  }
  const Tokenizer& model() const { return model_->tokenizer(); }
  const Tokenizer& draft() const { return draft_->tokenizer(); }

 private:
  std::unique_ptr<TextModel> model_, draft_;
};

TEST_P(CrossingText, TheWindowEndsWithTheTextAndGuessesContinueIt) {
  std::vector<TokenId> known = {model().end_of_generation().front()};
  DraftText text(model(), draft(), kTestWindowTokens, /*first=*/0);
  const std::vector<TokenId> all = ContinuationOf(model(), kCrossingText);
  ASSERT_EQ(BytesOfTokens(model(), all), kCrossingText);
  size_t right_count = 0;
  for (size_t i = 0; i + 1 < all.size(); ++i) {
    known.push_back(all[i]);
    text.Follow(known);
    const std::string read = BytesOfTokens(model(), std::span(all).first(i + 1));
    const std::string_view rest = kCrossingText.substr(read.size());
    ASSERT_TRUE(read.ends_with(BytesOfTokens(draft(), text.tokens()))) << i;
    ASSERT_GE(text.tokens().size(), std::min<size_t>(i / 4, kTestWindowTokens / 2));
    for (const TokenId token : text.tokens().subspan(1)) ASSERT_FALSE(draft().IsControl(token));

    Guesses guesses;
    for (const TokenId token : ContinuationOf(draft(), rest)) {
      if (!guesses.is_final) text.Guess({}, LogitsFavouring(draft(), token), &guesses);
    }
    ASSERT_LE(text.tokens().size(), kTestWindowTokens);
    ASSERT_TRUE(rest.starts_with(BytesOfTokens(model(), guesses.all()))) << i;
    for (const TokenId token : guesses.all()) ASSERT_FALSE(model().IsControl(token));
    right_count += guesses.count > 0 && guesses.tokens[0] == all[i + 1] ? 1 : 0;
  }
  EXPECT_GT(right_count, all.size() * 9 / 10);
}

TEST_P(CrossingText, OfALongPromptTheWindowHasTheQuestionAndItsPassage) {
  constexpr std::string_view kFact = " The ferry to Holm leaves at 7:40 on weekdays.";
  constexpr std::string_view kQuestion = " When does the ferry to Holm leave?";
  std::string filler;
  for (int i = 0; i < 100; ++i) filler += " Nothing else is known about this matter.";
  DraftText text(model(), draft(), /*window_tokens=*/512, /*first=*/0);
  text.Follow(
      ContinuationOf(model(), filler + std::string(kFact) + filler + std::string(kQuestion)));
  const std::string window = BytesOfTokens(draft(), text.tokens());
  EXPECT_NE(window.find(kFact), std::string::npos) << window;
  EXPECT_TRUE(window.ends_with(kQuestion)) << window;
  EXPECT_LT(text.tokens().size(), 128u);
}

TEST_P(CrossingText, TheFirstBytesOfACharacterAreNoGuessYet) {
  DraftText text(model(), draft(), kTestWindowTokens, /*first=*/0);
  text.Follow(ContinuationOf(model(), "A fox:"));
  Guesses guesses;
  text.Guess({}, LogitsFavouring(draft(), ContinuationOf(draft(), "\xF0").front()), &guesses);
  EXPECT_EQ(guesses.count, 0u);
  EXPECT_FALSE(guesses.is_final);
  text.Guess({}, LogitsFavouring(draft(), draft().end_of_generation().front()), &guesses);
  EXPECT_EQ(guesses.count, 0u);
  EXPECT_TRUE(guesses.is_final);
}

INSTANTIATE_TEST_SUITE_P(RealTokenizers, CrossingText,
                         testing::Values(std::pair{kSmolLm2, kGemma3},
                                         std::pair{kGemma3, kSmolLm2}));

// SmolLM2 has one token for a line feed and its indentation, and Gemma has two.
using HealedText = CrossingText;

TEST_P(HealedText, TheLastTokenGrowsOnlyWhereTheModelsTokensAllowIt) {
  const auto guess_after = [this](std::string_view known, std::string_view longer) {
    DraftText text(model(), draft(), kTestWindowTokens, /*first=*/0);
    text.Follow(ContinuationOf(model(), known));
    Guesses guesses;
    text.Guess(LogitsFavouring(draft(), ContinuationOf(draft(), longer).front()),
               LogitsFavouring(draft(), ContinuationOf(draft(), "?").front()), &guesses);
    text.Follow(ContinuationOf(model(), known));
    EXPECT_EQ(BytesOfTokens(draft(), text.tokens()), known);
    return BytesOfTokens(model(), guesses.all());
  };
  EXPECT_EQ(guess_after("if x:\n", "\n   "), "   ");
  EXPECT_EQ(guess_after("Now and the", " then"), "?");
}

INSTANTIATE_TEST_SUITE_P(RealTokenizers, HealedText, testing::Values(std::pair{kGemma3, kSmolLm2}));

}  // namespace
}  // namespace kvasir
