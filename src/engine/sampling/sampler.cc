#include "engine/sampling/sampler.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

#include "base/check.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

// `low_open` excludes the lower end. NaN fails every comparison and so is refused too.
Status CheckRange(const char* name, float value, float low, bool low_open, float high) {
  const bool above = low_open ? value > low : value >= low;
  if (above && value <= high) return OkStatus();
  return InvalidArgument("{} is {}, must be in {}{}, {}]", name, value, low_open ? '(' : '[', low,
                         high);
}

Status CheckBias(const std::vector<std::pair<TokenId, float>>& bias, uint32_t vocab_size) {
  std::vector<TokenId> ids;
  ids.reserve(bias.size());
  for (const auto& [id, value] : bias) {
    if (Index(id) < 0 || static_cast<uint32_t>(Index(id)) >= vocab_size) {
      return InvalidArgument("logit_bias names token {}, the vocabulary has 0 to {}", Index(id),
                             vocab_size - 1);
    }
    if (std::isnan(value) || value == INFINITY) {
      return InvalidArgument("logit_bias of token {} is {}, must be a number or -inf", Index(id),
                             value);
    }
    ids.push_back(id);
  }
  std::sort(ids.begin(), ids.end());
  const auto twice = std::adjacent_find(ids.begin(), ids.end());
  if (twice != ids.end()) return InvalidArgument("logit_bias names token {} twice", Index(*twice));
  return OkStatus();
}

}  // namespace

void SamplingDefaults::ApplyTo(SamplingOptions* options) const {
  options->temperature = temperature;
  options->top_k = top_k;
  options->top_p = top_p;
  options->min_p = min_p;
  options->repetition_penalty = repetition_penalty;
  options->presence_penalty = presence_penalty;
  options->frequency_penalty = frequency_penalty;
}

Status SamplingOptions::Validate(uint32_t vocab_size) const {
  KV_RETURN_IF_ERROR(CheckRange("temperature", temperature, 0.0f, false, 100.0f));
  KV_RETURN_IF_ERROR(CheckRange("top_p", top_p, 0.0f, true, 1.0f));
  KV_RETURN_IF_ERROR(CheckRange("min_p", min_p, 0.0f, false, 1.0f));
  KV_RETURN_IF_ERROR(CheckRange("repetition_penalty", repetition_penalty, 0.0f, true, 100.0f));
  KV_RETURN_IF_ERROR(CheckRange("presence_penalty", presence_penalty, -2.0f, false, 2.0f));
  KV_RETURN_IF_ERROR(CheckRange("frequency_penalty", frequency_penalty, -2.0f, false, 2.0f));
  return CheckBias(logit_bias, vocab_size);
}

namespace {

constexpr uint32_t kMultiplier0 = 0xD2511F53u;
constexpr uint32_t kMultiplier1 = 0xCD9E8D57u;
constexpr uint32_t kWeyl0 = 0x9E3779B9u;
constexpr uint32_t kWeyl1 = 0xBB67AE85u;
constexpr int kRounds = 10;

}  // namespace

std::array<uint32_t, 4> Philox4x32(std::array<uint32_t, 4> counter, std::array<uint32_t, 2> key) {
  for (int round = 0; round < kRounds; ++round) {
    const uint64_t product0 = uint64_t{kMultiplier0} * counter[0];
    const uint64_t product1 = uint64_t{kMultiplier1} * counter[2];
    counter = {static_cast<uint32_t>(product1 >> 32) ^ counter[1] ^ key[0],
               static_cast<uint32_t>(product1),
               static_cast<uint32_t>(product0 >> 32) ^ counter[3] ^ key[1],
               static_cast<uint32_t>(product0)};
    key[0] += kWeyl0;
    key[1] += kWeyl1;
  }
  return counter;
}

double UniformAt(uint64_t seed, uint64_t position) {
  const std::array<uint32_t, 4> words =
      Philox4x32({static_cast<uint32_t>(position), static_cast<uint32_t>(position >> 32), 0, 0},
                 {static_cast<uint32_t>(seed), static_cast<uint32_t>(seed >> 32)});
  const uint64_t bits = (uint64_t{words[1]} << 32) | words[0];
  return static_cast<double>(bits >> 11) * 0x1.0p-53;
}

namespace {

constexpr uint32_t kFirstWindow = 64;
constexpr uint32_t kWindowGrowth = 8;

// The tokens of a row, best first, with their weights relative to the best one. Ranks them only as
// far as they are read.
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

  double WeightAt(uint32_t rank) { return WeightOf(logits_.value(IdAt(rank))); }

  // Sum of all weights, by the vector kernels; good to 1e-5.
  double Total() {
    const std::span<float> scaled(scratch_.scaled);
    float* next = scaled.data();
    for (size_t block = 0; block < logits_.block_count(); ++block) {
      for (const float logit : logits_.block(block)) {
        *next++ = static_cast<float>((double{logit} - max_) * inverse_temperature_);
      }
    }
    // The maximum is 0, so this is log of at least 1 and at most log of the vocabulary.
    return 1.0 / ExpNonPositive(-static_cast<double>(LogSumExp(scaled)));
  }

  // Promises to read at most `rank_count` ranks, so that top_k needs one selection of that size.
  void Expect(uint32_t rank_count) { expected_ = std::min(rank_count, size()); }

 private:
  double WeightOf(float logit) const {
    if (std::isnan(logit)) return 0.0;
    return ExpNonPositive((double{logit} - max_) * inverse_temperature_);
  }

  void Widen(uint32_t rank) {
    uint32_t want = window_ == 0 ? std::max(kFirstWindow, expected_) : window_ * kWindowGrowth;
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
};

// How many ranks min_p and top_k leave, and their mass.
struct Kept {
  uint32_t count;
  double mass;
};

Kept KeepByMinPAndTopK(const SamplingOptions& options, RankedWeights& weights) {
  const uint32_t limit =
      options.top_k == 0 ? weights.size() : std::min(options.top_k, weights.size());
  if (limit == weights.size() && options.min_p <= 0.0f) return {limit, weights.Total()};
  if (limit < weights.size()) weights.Expect(limit);
  Kept kept{0, 0.0};
  while (kept.count < limit) {
    const double weight = weights.WeightAt(kept.count);
    // The best token has weight 1, so this never leaves the set empty.
    if (weight < static_cast<double>(options.min_p)) break;
    kept.mass += weight;
    ++kept.count;
  }
  return kept;
}

Kept KeepByTopP(float top_p, Kept kept, RankedWeights& weights) {
  if (top_p >= 1.0f) return kept;
  const double target = static_cast<double>(top_p) * kept.mass;
  Kept nucleus{0, 0.0};
  while (nucleus.count < kept.count && nucleus.mass < target) {
    nucleus.mass += weights.WeightAt(nucleus.count);
    ++nucleus.count;
  }
  return nucleus;
}

uint32_t Draw(double uniform, Kept kept, RankedWeights& weights) {
  const double target = uniform * kept.mass;
  double sum = 0.0;
  uint32_t last_possible = 0;
  for (uint32_t rank = 0; rank < kept.count; ++rank) {
    const double weight = weights.WeightAt(rank);
    if (weight <= 0.0) break;  // Ranked by weight: nothing possible follows.
    last_possible = rank;
    sum += weight;
    if (sum > target) break;
  }
  // Total() is rounded: a target within 1e-5 of the mass can lie beyond the sum.
  return weights.IdAt(last_possible);
}

}  // namespace

double ExpNonPositive(double x) {
  if (!(x >= -708.0)) return 0.0;  // NaN too.
  if (x >= 0.0) return 1.0;
  // x = k ln2 + r, |r| <= ln2 / 2; ln2 in two parts keeps r exact to the last bits.
  constexpr double kLog2E = 1.4426950408889634;
  constexpr double kLn2High = 0x1.62e42fee00000p-1;
  constexpr double kLn2Low = 0x1.a39ef35793c76p-33;
  const double k = std::floor(x * kLog2E + 0.5);
  const double r = (x - k * kLn2High) - k * kLn2Low;
  double sum = 1.0;  // Taylor to r^13 by Horner: the remainder is below 1e-17.
  for (int n = 13; n >= 1; --n) sum = 1.0 + sum * r / static_cast<double>(n);
  const uint64_t exponent = static_cast<uint64_t>(static_cast<int64_t>(k) + 1023);
  return sum * std::bit_cast<double>(exponent << 52);
}

Sampler::Sampler(SamplingOptions options, uint32_t vocab_size, uint32_t max_tokens)
    : options_(std::move(options)), vocab_size_(vocab_size) {
  KV_CHECK_GT(vocab_size, 0u);
  KV_CHECK(options_.Validate(vocab_size).ok());
  if (options_.has_penalties()) seen_.reserve(std::min(vocab_size, max_tokens));
}

void Sampler::NotePrompt(std::span<const TokenId> tokens) {
  // Presence and frequency look at generated tokens only; the prompt matters to repetition alone.
  if (options_.repetition_penalty == 1.0f) return;
  std::vector<bool> listed(vocab_size_);
  for (const Seen& seen : seen_) listed[static_cast<size_t>(Index(seen.id))] = true;
  for (const TokenId token : tokens) {
    const auto index = static_cast<uint32_t>(Index(token));
    KV_CHECK_LT(index, vocab_size_);
    if (!listed[index]) seen_.push_back({token});
    listed[index] = true;
  }
  std::ranges::sort(seen_, {}, &Seen::id);
}

void Sampler::NoteGenerated(TokenId token) {
  if (!options_.has_penalties()) return;
  KV_CHECK_LT(static_cast<uint32_t>(Index(token)), vocab_size_);
  auto seen = std::ranges::lower_bound(seen_, token, {}, &Seen::id);
  if (seen == seen_.end() || seen->id != token) seen = seen_.insert(seen, {token});
  ++seen->generated;
}

void Sampler::Penalize(TokenId token, uint32_t times_generated, AdjustedRow& logits) const {
  float& logit = logits.Change(token);
  if (logit > 0.0f) {
    logit /= options_.repetition_penalty;
  } else {
    logit *= options_.repetition_penalty;
  }
  if (times_generated == 0) return;
  logit -= options_.presence_penalty;
  logit -= options_.frequency_penalty * static_cast<float>(times_generated);
}

void Sampler::Adjust(AdjustedRow& logits, std::span<const TokenId> ahead) const {
  for (const auto& [id, bias] : options_.logit_bias) logits.Change(id) += bias;
  if (!options_.has_penalties()) return;
  const auto count_in = [](std::span<const TokenId> tokens, TokenId id) {
    return static_cast<uint32_t>(std::count(tokens.begin(), tokens.end(), id));
  };
  for (const auto& [id, generated] : seen_) Penalize(id, generated + count_in(ahead, id), logits);
  for (size_t i = 0; i < ahead.size(); ++i) {
    if (std::ranges::binary_search(seen_, ahead[i], {}, &Seen::id)) continue;
    if (count_in(ahead.first(i), ahead[i]) > 0) continue;
    Penalize(ahead[i], count_in(ahead, ahead[i]), logits);
  }
}

TokenId Sampler::Sample(const LogitsRow& raw, uint64_t position, SamplerScratch& scratch,
                        std::span<const TokenId> banned, std::span<const TokenId> ahead,
                        std::span<const uint64_t> allowed) const {
  KV_CHECK_EQ(raw.values.size(), vocab_size_);
  AdjustedRow& logits = scratch.adjusted;
  logits.Reset(raw);
  Adjust(logits, ahead);
  for (const TokenId id : banned) logits.Change(id) = -INFINITY;
  if (!allowed.empty()) logits.Mask(allowed);
  const uint32_t best = logits.ArgMax();
  const float max = logits.value(best);
  if (options_.greedy() || !std::isfinite(max)) return TokenId{static_cast<int32_t>(best)};

  RankedWeights weights(logits, max, options_.temperature, scratch);
  Kept kept = KeepByMinPAndTopK(options_, weights);
  kept = KeepByTopP(options_.top_p, kept, weights);
  const double uniform = UniformAt(options_.seed + options_.choice, position);
  return TokenId{static_cast<int32_t>(Draw(uniform, kept, weights))};
}

LogProbReport ReportLogProbs(const LogitsRow& logits, TokenId token, uint32_t top_count,
                             SamplerScratch& scratch) {
  const float log_sum = LogSumExp(logits);
  LogProbReport report;
  report.log_prob = logits.values[static_cast<size_t>(Index(token))] - log_sum;
  const uint32_t count =
      top_count == 0 ? 0 : TopK(logits, top_count, scratch.selection, scratch.ranking);
  report.top.reserve(count);
  for (uint32_t rank = 0; rank < count; ++rank) {
    const uint32_t id = scratch.ranking[rank];
    report.top.push_back({TokenId{static_cast<int32_t>(id)}, logits.values[id] - log_sum});
  }
  return report;
}

uint32_t RankOf(const LogitsRow& logits, TokenId token) {
  const float own = logits.values[static_cast<size_t>(Index(token))];
  const auto better = std::count_if(logits.values.begin(), logits.values.end(),
                                    [own](float other) { return other > own; });
  return static_cast<uint32_t>(better) + 1;
}

}  // namespace kvasir
