#include "engine/sampling/draw.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

// So few that TopK finds them from the maxima of blocks, for vocabularies from 32,768 tokens on.
constexpr uint32_t kFirstWindow = 16;
constexpr uint32_t kWindowGrowth = 8;
// A million tokens with lower scores together weigh less than the error of Total().
constexpr double kNegligibleScore = -30.0;

// The tokens of a row, best first. A token's score is (logit - max) / temperature, and its weight is
// e^score. Ranks them only as far as they are read.
class RankedWeights {
 public:
  RankedWeights(AdjustedRow& logits, float max, float temperature, SamplerScratch& scratch)
      : logits_(logits),
        max_(max),
        inverse_temperature_(1.0 / static_cast<double>(temperature)),
        scratch_(scratch) {}

  uint32_t size() const { return logits_.size(); }

  uint32_t IdAt(uint32_t rank) {
    if (rank >= window_) Widen(rank);
    return scratch_.ranking[rank];
  }

  double ScoreOf(float logit) const { return (double{logit} - max_) * inverse_temperature_; }
  double ScoreAt(uint32_t rank) { return ScoreOf(logits_.value(IdAt(rank))); }
  // Each cut and the draw read the first ranks again.
  double WeightAt(uint32_t rank) {
    if (rank < weighed_count_) return first_weights_[rank];
    const double weight = ExpNonPositive(ScoreAt(rank));
    if (rank == weighed_count_ && rank < first_weights_.size())
      first_weights_[weighed_count_++] = weight;
    return weight;
  }

  // The standard deviation of the scores of all tokens that are not forbidden.
  double ScoreDeviation() const {
    double count = 0.0;
    double sum = 0.0;
    double squares = 0.0;
    ForEachScore([&](double score) {
      if (!std::isfinite(score)) return;
      count += 1.0;
      sum += score;
      squares += score * score;
    });
    const double mean = sum / count;
    return std::sqrt(std::max(0.0, squares / count - mean * mean));
  }

  // The expected score of a draw from the best `rank_count` tokens.
  double MeanScore(uint32_t rank_count) {
    double mass = 0.0;
    double sum = 0.0;
    const auto add = [&](double score) {
      if (!(score >= kNegligibleScore)) return;
      const double weight = ExpNonPositive(score);
      mass += weight;
      sum += weight * score;
    };
    if (rank_count == size()) {
      ForEachScore(add);  // Saves ranking the whole row.
    } else {
      for (uint32_t rank = 0; rank < rank_count; ++rank) add(ScoreAt(rank));
    }
    return sum / mass;
  }

  // Sum of all weights, by the vector kernels; good to 1e-5.
  double Total() {
    for (size_t block = 0; block < logits_.block_count(); ++block) {
      SummarizeTempered(logits_.block(block), max_, inverse_temperature_, scratch_.maxima[block],
                        scratch_.sums[block]);
    }
    // The maximum is 0, so this is log of at least 1 and at most log of the vocabulary.
    return 1.0 / ExpNonPositive(-static_cast<double>(LogSumExp(scratch_.maxima, scratch_.sums)));
  }

  // Promises to read at most `rank_count` ranks, so that top_k needs one selection of that size.
  void Expect(uint32_t rank_count) { expected_ = std::min(rank_count, size()); }

 private:
  template <typename Visit>
  void ForEachScore(const Visit& visit) const {
    for (size_t block = 0; block < logits_.block_count(); ++block) {
      for (const float logit : logits_.block(block)) visit(ScoreOf(logit));
    }
  }

  void Widen(uint32_t rank) {
    const uint32_t first = std::clamp(size() / 32, 1U, kFirstWindow);
    uint32_t want = window_ == 0 ? std::max(first, expected_) : window_ * kWindowGrowth;
    want = std::min(std::max(want, rank + 1), size());
    window_ = logits_.TopK(want, scratch_.selection, scratch_.ranking);
    KV_CHECK_LT(rank, window_);
  }

  AdjustedRow& logits_;
  double max_;
  double inverse_temperature_;
  SamplerScratch& scratch_;
  uint32_t window_ = 0;  // Ranks known so far.
  uint32_t expected_ = 0;
  std::array<double, kFirstWindow> first_weights_ = {};
  uint32_t weighed_count_ = 0;
};

// The ranks [begin, end) that the cuts have left, and their mass.
struct Kept {
  uint32_t begin = 0;
  uint32_t end = 0;
  double mass = 0.0;
};

// The first ranks, at most `limit`, that reach `least_weight`.
Kept KeepHeavy(double least_weight, uint32_t limit, RankedWeights& weights) {
  Kept kept;
  while (kept.end < limit) {
    const double weight = weights.WeightAt(kept.end);
    // The best token has weight 1, so this never leaves the set empty.
    if (weight < least_weight) break;
    kept.mass += weight;
    ++kept.end;
  }
  return kept;
}

Kept KeepBest(double least_weight, uint32_t top_k, RankedWeights& weights) {
  const uint32_t limit = top_k == 0 ? weights.size() : std::min(top_k, weights.size());
  if (limit == weights.size() && least_weight <= 0.0) return {0, limit, weights.Total()};
  if (limit < weights.size()) weights.Expect(limit);
  return KeepHeavy(least_weight, limit, weights);
}

// REQUIRES: kept.begin == 0.
Kept KeepByTopP(float top_p, Kept kept, RankedWeights& weights) {
  if (top_p >= 1.0f) return kept;
  const double target = static_cast<double>(top_p) * kept.mass;
  Kept nucleus;
  while (nucleus.end < kept.end && nucleus.mass < target) {
    nucleus.mass += weights.WeightAt(nucleus.end++);
  }
  return nucleus;
}

// A token's -log p is as far from the entropy as its score is from the mean score. Scores fall with
// the rank, so the typical tokens lie on both sides of the rank where they pass the mean. Tokens at the
// same distance are kept together. REQUIRES: kept.begin == 0.
Kept KeepTypical(float typical_p, Kept kept, RankedWeights& weights) {
  if (typical_p >= 1.0f) return kept;
  constexpr double kNoToken = INFINITY;
  const double mean = weights.MeanScore(kept.end);
  const double target = static_cast<double>(typical_p) * kept.mass;
  Kept typical;
  while (typical.end < kept.end && weights.ScoreAt(typical.end) >= mean) ++typical.end;
  typical.begin = typical.end;
  double reached = 0.0;
  while (true) {
    const double above = typical.begin > 0 ? weights.ScoreAt(typical.begin - 1) - mean : kNoToken;
    const double below = typical.end < kept.end ? mean - weights.ScoreAt(typical.end) : kNoToken;
    const bool goes_down = below < above;  // Never to NaN.
    const double distance = goes_down ? below : above;
    if (distance == kNoToken || (typical.mass >= target && distance > reached)) return typical;
    reached = distance;
    typical.mass += weights.WeightAt(goes_down ? typical.end++ : --typical.begin);
  }
}

// XTC: drops each token that is followed by another one which reaches the threshold.
Kept DropTopChoices(float threshold, Kept kept, RankedWeights& weights) {
  if (threshold > 0.5f) return kept;
  const double least_weight = static_cast<double>(threshold) * kept.mass;
  while (kept.begin + 1 < kept.end) {
    const double next = weights.WeightAt(kept.begin + 1);
    if (next < least_weight || next <= 0.0) break;
    kept.mass -= weights.WeightAt(kept.begin++);
  }
  return kept;
}

uint32_t Draw(double uniform, Kept kept, RankedWeights& weights) {
  const double target = uniform * kept.mass;
  double sum = 0.0;
  uint32_t last_possible = kept.begin;
  for (uint32_t rank = kept.begin; rank < kept.end; ++rank) {
    const double weight = weights.WeightAt(rank);
    if (weight <= 0.0) break;  // Ranked by weight: nothing possible follows.
    last_possible = rank;
    sum += weight;
    if (sum > target) break;
  }
  // Total() is rounded: a target within 1e-5 of the mass can lie beyond the sum.
  return weights.IdAt(last_possible);
}

// All that follows top_p. Returns the token's index in the row.
uint32_t DrawFromNucleus(const SamplingOptions& options, uint64_t position, Kept kept,
                         RankedWeights& weights) {
  const uint64_t seed = options.seed + options.choice;
  kept = KeepTypical(options.typical_p, kept, weights);
  // XTC needs a random number of its own, and no sequence reaches the position ~position.
  if (options.xtc_probability > 0.0f &&
      UniformAt(seed, ~position) < double{options.xtc_probability}) {
    kept = DropTopChoices(options.xtc_threshold, kept, weights);
  }
  return Draw(UniformAt(seed, position), kept, weights);
}

// The ranks [0, known.end) are the first of a larger set, whose mass is from `least` to `most`.
std::optional<uint32_t> DrawFromFirst(const SamplingOptions& options, uint64_t position, Kept known,
                                      double least, double most, RankedWeights& weights) {
  if (options.top_p < 1.0f) {
    const Kept widest = KeepByTopP(options.top_p, {0, known.end, most}, weights);
    const bool is_known =
        widest.mass >= double{options.top_p} * most &&
        KeepByTopP(options.top_p, {0, known.end, least}, weights).end == widest.end;
    return is_known ? std::optional(DrawFromNucleus(options, position, widest, weights))
                    : std::nullopt;
  }
  const double uniform = UniformAt(options.seed + options.choice, position);
  if (options.xtc_probability > 0.0f || uniform * most >= known.mass * (1 - BestLogits::kMassError))
    return std::nullopt;
  const uint32_t last = Draw(uniform, {0, known.end, most}, weights);
  return Draw(uniform, {0, known.end, least}, weights) == last ? std::optional(last) : std::nullopt;
}

}  // namespace

double MassOf(std::span<const float> logits, float max, float temperature) {
  if (logits.empty()) return 0;
  float largest = 0, sum = 0;
  SummarizeTempered(logits, max, 1.0 / temperature, largest, sum);
  return std::exp(double{largest}) * sum;
}

TokenId DrawToken(const SamplingOptions& options, float max, uint64_t position,
                  SamplerScratch& scratch) {
  RankedWeights weights(scratch.adjusted, max, options.temperature, scratch);
  double least_weight = options.min_p;
  if (options.top_n_sigma > 0.0f) {
    const double reach = double{options.top_n_sigma} * weights.ScoreDeviation();
    least_weight = std::max(least_weight, ExpNonPositive(-reach));
  }
  const Kept kept =
      KeepByTopP(options.top_p, KeepBest(least_weight, options.top_k, weights), weights);
  return scratch.adjusted.TokenAt(DrawFromNucleus(options, position, kept, weights));
}

std::optional<TokenId> DrawListedToken(const SamplingOptions& options, float max,
                                       const Unlisted& unlisted, uint64_t position,
                                       SamplerScratch& scratch) {
  AdjustedRow& logits = scratch.adjusted;
  RankedWeights weights(logits, max, options.temperature, scratch);
  // Only the tokens above the ceiling have known ranks.
  std::array<float, kMaxBestLogits> parted;
  const auto rest =
      std::partition_copy(logits.block(0).begin(), logits.block(0).end(), parted.begin(),
                          parted.rbegin(), [&](float logit) { return logit > unlisted.ceiling; });
  const std::span<const float> above(parted.begin(), rest.first),
      below(rest.second.base(), parted.end());
  Kept known = {0, static_cast<uint32_t>(above.size()), MassOf(above, max, options.temperature)};
  const double listed_rest = MassOf(below, max, options.temperature);
  double least_rest = unlisted.least_mass + listed_rest,
         most_rest = unlisted.most_mass + listed_rest;
  if (options.top_k != 0 || options.min_p > 0.0f) {
    const uint32_t known_count = known.end, top_k = options.top_k != 0 ? options.top_k : UINT32_MAX;
    if (top_k <= known_count) weights.Expect(top_k);
    known = KeepHeavy(options.min_p, std::min(top_k, known_count), weights);
    const double heaviest_rest = ExpNonPositive(weights.ScoreOf(unlisted.ceiling));
    if (known.end == top_k || known.end < known_count || heaviest_rest < options.min_p) {
      return logits.TokenAt(
          DrawFromNucleus(options, position, KeepByTopP(options.top_p, known, weights), weights));
    }
    least_rest = 0;
    most_rest = std::min(most_rest, (top_k - known.end) * heaviest_rest);
  }
  const std::optional<uint32_t> index = DrawFromFirst(
      options, position, known, (known.mass + least_rest) * (1 - BestLogits::kMassError),
      (known.mass + most_rest) * (1 + BestLogits::kMassError), weights);
  return index.has_value() ? std::optional(logits.TokenAt(*index)) : std::nullopt;
}

}  // namespace kvasir
