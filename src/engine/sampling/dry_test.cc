#include "engine/sampling/dry.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "engine/letters_for_test.h"
#include "engine/sampling/sampler.h"

namespace kvasir {
namespace {

// The logits of the letters after the penalties, if all of them were 1.
std::vector<float> PenalizedLetters(const SamplingOptions& options, std::string_view prompt,
                                    std::string_view generated = "", std::string_view ahead = "") {
  static const std::unique_ptr<Tokenizer> letters = Letters();
  const auto ids = [](std::string_view text) {
    std::vector<TokenId> tokens;
    for (const char letter : text) tokens.push_back(TokenId{letter - 'a'});
    return tokens;
  };
  Sampler sampler(options, kLettersVocab, 1 << 20, letters.get());
  sampler.NotePrompt(ids(prompt));
  for (const TokenId token : ids(generated)) sampler.NoteGenerated(token);
  SamplerScratch scratch(kLettersVocab);
  std::vector<float> logits(kLettersVocab, 1.0f);
  sampler.Sample(logits, 0, scratch, {}, ids(ahead));
  const std::span<const float> adjusted = scratch.adjusted.block(0);
  return {adjusted.begin(), adjusted.end()};
}

// The published definition: the longest end of the text that stood before `letter` once.
double PlainDryPenalty(const DryOptions& dry, std::string_view text, char letter) {
  text = text.substr(text.size() - std::min<size_t>(dry.last_n, text.size()));
  if (std::ranges::count(dry.breakers, std::string(1, letter)) > 0) return 0.0;
  double penalty = 0.0;
  for (size_t length = 1; length < text.size(); ++length) {
    const std::string_view before = text.substr(0, text.size() - length + 1);
    const auto breaks = [&](const std::string& breaker) { return before.ends_with(breaker); };
    if (std::ranges::any_of(dry.breakers, breaks)) break;
    if (text.find(std::string(text.substr(text.size() - length)) + letter) == text.npos) break;
    if (length < dry.allowed_length) continue;
    penalty = double{dry.multiplier} * std::pow(double{dry.base}, length - dry.allowed_length);
  }
  return penalty;
}

std::string RandomLetters(Rng& rng, uint64_t most, uint64_t kinds) {
  std::string text(rng.Below(most), 'a');
  for (char& letter : text) letter = static_cast<char>('a' + rng.Below(kinds));
  return text;
}

TEST(Dry, AgreesWithThePublishedDefinitionAlsoAfterGuesses) {
  int penalized = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/500)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    SamplingOptions options;
    options.dry.multiplier = 0.8f;
    options.dry.allowed_length = static_cast<uint32_t>(rng.Between(0, 3));
    if (rng.Below(2) == 0) options.dry.last_n = static_cast<uint32_t>(rng.Between(0, 30));
    if (rng.Below(2) == 0) options.dry.breakers = {"c", "abba"};
    const uint64_t kinds = 1 + rng.Below(3);
    const std::string prompt = RandomLetters(rng, 40, kinds);
    const std::string generated = RandomLetters(rng, 20, kinds);
    const std::string ahead = RandomLetters(rng, 6, kinds);
    const std::string text = fmt::format("{}{}{}", prompt, generated, ahead);
    const std::vector<float> logits = PenalizedLetters(options, prompt, generated, ahead);
    EXPECT_EQ(logits, PenalizedLetters(options, text));
    for (const char letter : {'a', 'b', 'c', 'd'}) {
      const double penalty = PlainDryPenalty(options.dry, text, letter);
      ASSERT_NEAR(logits[letter - 'a'], 1.0 - penalty, 1e-5 * (1.0 + penalty)) << text << letter;
      penalized += penalty > 0.0 ? 1 : 0;
    }
  }
  EXPECT_GT(penalized, 0);
}

TEST(Dry, ALoopThatFillsALongContextGetsAFinitePenalty) {
  SamplingOptions options;
  options.dry.multiplier = 1.0f;
  const std::vector<float> logits = PenalizedLetters(options, std::string(500'000, 'a'));
  EXPECT_EQ(logits[0], -1e30f);
  EXPECT_EQ(logits[1], 1.0f);
}

TEST(RepeatLastN, ThePenaltiesAreThoseOfASequenceWithOnlyTheLastTokens) {
  for (const uint64_t seed : TestSeeds(/*count=*/300)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    SamplingOptions all;
    all.repetition_penalty = 1.5f;
    all.presence_penalty = 0.5f;
    all.frequency_penalty = 0.25f;
    SamplingOptions last = all;
    last.repeat_last_n = static_cast<uint32_t>(rng.Below(25));
    const std::string prompt = RandomLetters(rng, 12, 9);
    const std::string generated = RandomLetters(rng, 12, 9);
    const std::string ahead = RandomLetters(rng, 6, 9);
    const auto end_of = [](const std::string& text, size_t count) {
      return text.substr(text.size() - std::min(count, text.size()));
    };
    const std::string answer = end_of(generated + ahead, last.repeat_last_n);
    EXPECT_EQ(PenalizedLetters(last, prompt, generated, ahead),
              PenalizedLetters(all, end_of(prompt, last.repeat_last_n - answer.size()), answer));
  }
}

}  // namespace
}  // namespace kvasir
