#include "engine/sampling/draw.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <set>
#include <vector>

#include "base/rng.h"
#include "engine/sampling/best_logits_for_test.h"

namespace kvasir {
namespace {

std::set<int> TokensDrawn(const SamplingOptions& options, const std::vector<float>& logits) {
  const auto vocab = static_cast<uint32_t>(logits.size());
  const Sampler sampler(options, vocab, 64);
  SamplerScratch scratch(vocab);
  std::set<int> drawn;
  for (uint64_t i = 0; i < 3000; ++i) drawn.insert(Index(sampler.Sample(logits, i, scratch)));
  return drawn;
}

// The sets are what the logits processors of Transformers leave, in the order of its generate().
TEST(DrawToken, TypicalSamplingKeepsWhatTransformersKeeps) {
  const std::vector<float> logits = {0.3f, 2.4f, -0.5f,     1.1f, 1.1f,
                                     0.0f, 1.7f, -INFINITY, 0.8f, -1.0f};
  const struct {
    float temperature;
    uint32_t top_k;
    float top_p;
    float typical_p;
    std::set<int> kept;
  } cases[] = {
      {1.0f, 0, 1.0f, 0.05f, {6}},
      {1.0f, 0, 1.0f, 0.2f, {3, 4, 6}},
      {1.0f, 0, 1.0f, 0.5f, {1, 3, 4, 6, 8}},
      {1.0f, 0, 1.0f, 0.9f, {0, 1, 3, 4, 6, 8}},
      {0.5f, 0, 1.0f, 0.7f, {1, 6}},
      {2.0f, 0, 1.0f, 0.3f, {3, 4, 8}},
      {2.0f, 6, 1.0f, 0.6f, {3, 4, 6, 8}},
      {1.5f, 9, 0.8f, 0.5f, {3, 4, 6}},
  };
  for (const auto& each : cases) {
    SamplingOptions options;
    options.temperature = each.temperature;
    options.top_k = each.top_k;
    options.top_p = each.top_p;
    options.typical_p = each.typical_p;
    EXPECT_EQ(TokensDrawn(options, logits), each.kept) << "case " << &each - cases;
  }
}

// The published definitions, on a sorted list of all tokens.
class PlainDistribution {
 public:
  PlainDistribution(const SamplingOptions& options, const std::vector<float>& logits, bool xtc) {
    for (size_t id = 0; id < logits.size(); ++id) {
      if (!std::isfinite(logits[id])) continue;
      const double logit = logits[id];
      tokens_.push_back(
          {static_cast<int>(id), logit, std::exp(logit / double{options.temperature})});
    }
    std::ranges::stable_sort(tokens_, std::greater(), &Token::logit);
    if (options.top_n_sigma > 0.0f) KeepSigmas(options.top_n_sigma);
    if (options.top_k > 0 && options.top_k < tokens_.size()) tokens_.resize(options.top_k);
    Normalize();
    if (options.typical_p < 1.0f) KeepTypical(options.typical_p);
    Normalize();
    const auto reaching = std::ranges::count_if(
        tokens_, [&](const Token& token) { return token.p >= double{options.xtc_threshold}; });
    if (xtc && reaching > 1) tokens_.erase(tokens_.begin(), tokens_.begin() + reaching - 1);
    Normalize();
  }

  int At(double uniform) const {
    for (const Token& token : tokens_) {
      uniform -= token.p;
      if (uniform < 0.0) return token.id;
    }
    return tokens_.back().id;
  }

 private:
  struct Token {
    int id;
    double logit;
    double p;
  };

  double Sum(const std::function<double(const Token&)>& term) const {
    double sum = 0.0;
    for (const Token& token : tokens_) sum += term(token);
    return sum;
  }
  void Normalize() {
    const double mass = Sum(&Token::p);
    for (Token& token : tokens_) token.p /= mass;
  }
  void KeepSigmas(double n) {
    const auto count = static_cast<double>(tokens_.size());
    const double mean = Sum(&Token::logit) / count;
    const double variance =
        Sum([&](const Token& t) { return std::pow(t.logit - mean, 2); }) / count;
    const double least = tokens_.front().logit - n * std::sqrt(variance);
    std::erase_if(tokens_, [&](const Token& token) { return token.logit < least; });
  }
  void KeepTypical(double mass) {
    const double entropy = Sum([](const Token& token) { return -token.p * std::log(token.p); });
    std::ranges::sort(tokens_, {},
                      [&](const Token& t) { return std::abs(-std::log(t.p) - entropy); });
    size_t count = 0;
    while (count < tokens_.size() && mass > 0.0) mass -= tokens_[count++].p;
    tokens_.resize(count);
    std::ranges::sort(tokens_, std::greater(), &Token::logit);
  }

  std::vector<Token> tokens_;
};

TEST(DrawToken, AgreesWithThePublishedDefinitions) {
  int draws = 0;
  int others = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/300)) {
    Rng rng(seed);
    const auto uniform = [&rng] { return static_cast<float>(rng.Uniform()); };
    std::vector<float> logits(static_cast<size_t>(rng.Between(2, 1500)));
    const float spread = 1.0f + 3.0f * uniform();
    for (float& logit : logits) logit = spread * rng.Normal();
    if (rng.Below(3) == 0) logits[0] = -INFINITY;
    SamplingOptions options;
    options.seed = rng.Next();
    options.temperature = 0.5f + uniform();
    if (rng.Below(2) == 0) options.top_k = static_cast<uint32_t>(rng.Between(1, 100));
    if (rng.Below(2) == 0) options.top_n_sigma = 3.0f * uniform();
    if (rng.Below(2) == 0) options.typical_p = 0.05f + 0.9f * uniform();
    const bool xtc = rng.Below(2) == 0;
    options.xtc_probability = xtc ? 1.0f : 0.0f;
    options.xtc_threshold = 0.01f + 0.2f * uniform();
    const PlainDistribution plain(options, logits, xtc);
    const Sampler sampler(options, static_cast<uint32_t>(logits.size()), 64);
    SamplerScratch scratch(static_cast<uint32_t>(logits.size()));
    for (uint64_t position = 0; position < 20; ++position, ++draws) {
      const int got = Index(sampler.Sample(logits, position, scratch));
      others += got != plain.At(UniformAt(options.seed, position)) ? 1 : 0;
    }
  }
  // The mass of a whole row is good to 1e-5, so a rare draw falls on the other side of a border.
  EXPECT_LE(others, draws / 1000);
}

TEST(DrawToken, XtcActsAsOftenAsItsProbabilitySaysAndLeavesTheDrawAlone) {
  SamplingOptions options;
  options.temperature = 1.0f;
  options.xtc_probability = 0.25f;
  options.xtc_threshold = 0.2f;
  const std::vector<float> logits = {std::log(0.6f), std::log(0.3f), std::log(0.1f)};
  const Sampler sampler(options, 3, 64);
  SamplerScratch scratch(3);
  constexpr int kDraws = 20000;
  double shares[3] = {};
  for (int i = 0; i < kDraws; ++i)
    shares[Index(sampler.Sample(logits, i, scratch))] += 1.0 / kDraws;
  EXPECT_NEAR(shares[0], 0.75 * 0.6, 0.012);
  EXPECT_NEAR(shares[1], 0.75 * 0.3 + 0.25 * 0.75, 0.012);
  EXPECT_NEAR(shares[2], 0.75 * 0.1 + 0.25 * 0.25, 0.012);
}

// Like a language model's: the weights fall with a power of the rank.
std::vector<float> ZipfLogits(uint32_t count, Rng& rng) {
  const float steepness = 1.2f + 2 * std::abs(rng.Normal());
  std::vector<float> logits(count);
  for (uint32_t i = 0; i < count; ++i)
    logits[i] = 9 - steepness * std::log(i + 1.0f) + 0.2f * rng.Normal();
  for (uint32_t i = 1; i < count; ++i) std::swap(logits[i], logits[rng.Below(i + 1)]);
  return logits;
}

SamplingOptions RandomOptions(const std::vector<TokenId>& ranked, Rng& rng) {
  const auto some_token = [&] { return ranked[rng.Below(rng.Below(2) == 0 ? 6 : 400)]; };
  SamplingOptions options;
  options.seed = rng.Below(1000);
  options.temperature = std::array{0.0f, 0.3f, 0.7f, 1.0f, 1.5f}[rng.Below(5)];
  options.top_k = std::array{0u, 0u, 0u, 20u, 128u, 300u, 100'000u}[rng.Below(7)];
  options.top_p = std::array{1.0f, 1.0f, 0.8f, 0.95f}[rng.Below(4)];
  if (rng.Below(4) == 0) options.min_p = rng.Below(2) == 0 ? 0.05f : 1e-6f;
  if (rng.Below(4) == 0) options.repetition_penalty = 1.3f;
  if (rng.Below(4) == 0) options.frequency_penalty = 1.5f;
  if (rng.Below(6) == 0) options.xtc_probability = 0.5f;
  if (rng.Below(3) == 0) options.logit_bias = {{some_token(), 8 * rng.Normal()}};
  if (rng.Below(4) == 0) options.suppressed = {some_token()};
  return options;
}

TEST(DrawListedToken, GivesTheTokenOfTheWholeRowAndMostlyHasOne) {
  constexpr uint32_t kVocab = 3000;
  SamplerScratch scratch(kVocab);
  uint32_t draws = 0, decided = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/600)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const std::vector<float> logits = ZipfLogits(kVocab, rng);
    std::vector<TokenId> ranked(kVocab);
    for (uint32_t i = 0; i < kVocab; ++i) ranked[i] = TokenId{static_cast<int32_t>(i)};
    std::ranges::sort(ranked, std::greater(), [&](TokenId id) { return logits[Index(id)]; });
    Sampler sampler(RandomOptions(ranked, rng), kVocab, 1000);
    for (int i = 0; i < 200; ++i) sampler.NoteGenerated(ranked[rng.Below(600)]);
    std::vector<uint64_t> allowed(rng.Below(4) == 0 ? kVocab / 64 : 0);
    for (uint64_t& word : allowed) word = rng.Below(UINT64_MAX);
    const std::vector<TokenId> banned(rng.Below(2), ranked[rng.Below(3)]);
    // A short list leaves much to the bounds.
    BestWish wish = sampler.best_wish();
    if (seed % 3 == 0) wish.count = 8;
    const ListedLogits listed(logits, wish,
                              1 + (seed % 2 == 0 ? 0.9 : -0.9) * BestLogits::kMassError);
    for (uint64_t position = 0; position < 100; ++position, ++draws) {
      const std::optional<TokenId> token =
          sampler.Sample(listed.view(), position, scratch, banned, {}, allowed);
      if (!token.has_value()) continue;
      ++decided;
      ASSERT_EQ(*token, sampler.Sample(logits, position, scratch, banned, {}, allowed));
      const std::optional<LogProbReport> report = ReportLogProbs(listed.view(), *token, 5, scratch);
      const LogProbReport whole = ReportLogProbs(logits, *token, 5, scratch);
      ASSERT_EQ(report.value().log_prob, whole.log_prob);
      ASSERT_EQ(report->top.back().token, whole.top.back().token);
    }
  }
  EXPECT_GT(decided, draws / 4 * 3);
}

TEST(DrawListedToken, IsNotAskedWhereAnyTokenCanMatter) {
  std::vector<SamplingOptions> all(4);
  all[0].repetition_penalty = 0.9f;
  all[1].presence_penalty = -0.1f;
  all[2].top_n_sigma = 1;
  all[3].typical_p = 0.9f;
  for (SamplingOptions& options : all) {
    options.temperature = 1;
    EXPECT_EQ(Sampler(options, 100, 10).best_wish().count, 0u);
  }
}

}  // namespace
}  // namespace kvasir
