#include "engine/sampling/draw.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <set>
#include <vector>

#include "base/rng.h"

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

// A runner may replace all values but the largest_read() largest ones by lower values.
TEST(DrawToken, ReadsNoMoreLogitsThanTheSamplerAsksFor) {
  constexpr uint32_t kVocab = 700;
  for (const uint64_t seed : TestSeeds(/*count=*/100)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    std::vector<float> logits(kVocab);
    for (float& logit : logits) logit = rng.Normal();
    SamplingOptions options;
    options.temperature = 1.0f;
    options.top_k = static_cast<uint32_t>(rng.Between(1, 10));
    if (rng.Below(3) == 0) options.top_n_sigma = 0.5f;
    if (rng.Below(2) == 0) options.typical_p = 0.6f;
    if (rng.Below(2) == 0) options.xtc_probability = 0.5f;
    const TokenId best{static_cast<int32_t>(ArgMax(logits))};
    if (rng.Below(2) == 0) options.suppressed = {best, TokenId{kVocab + 5}};
    const Sampler sampler(options, kVocab, 64);
    std::vector<float> sorted = logits;
    std::ranges::sort(sorted, std::greater());
    const float least = sorted[(sampler.largest_read() == 0 ? kVocab : sampler.largest_read()) - 1];
    std::vector<float> partial = logits;
    std::ranges::replace_if(
        partial, [least](float logit) { return logit < least; }, -50.0f);
    SamplerScratch scratch(kVocab);
    for (uint64_t position = 0; position < 20; ++position) {
      const TokenId token = sampler.Sample(logits, position, scratch);
      ASSERT_EQ(sampler.Sample(partial, position, scratch), token);
      ASSERT_FALSE(!options.suppressed.empty() && token == best);
    }
  }
}

}  // namespace
}  // namespace kvasir
