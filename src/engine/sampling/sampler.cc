#include "engine/sampling/sampler.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

#include "base/check.h"
#include "engine/sampling/draw.h"
#include "kernels/rows/logits_row.h"

namespace kvasir {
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

Sampler::Sampler(SamplingOptions options, uint32_t vocab_size, uint32_t max_tokens,
                 const Tokenizer* tokenizer)
    : options_(std::move(options)),
      vocab_size_(vocab_size),
      tokenizer_(tokenizer),
      penalizes_all_(options_.has_penalties() && options_.repeat_last_n >= max_tokens),
      keeps_history_(options_.dry.on() || (options_.has_penalties() && !penalizes_all_)) {
  KV_CHECK_GT(vocab_size, 0u);
  KV_CHECK(options_.Validate(vocab_size).ok());
  KV_CHECK(tokenizer != nullptr || !options_.dry.on());
  // A tokenizer may have more tokens than its model has logits.
  std::erase_if(options_.suppressed, [vocab_size](TokenId id) {
    return static_cast<uint32_t>(Index(id)) >= vocab_size;
  });
  if (penalizes_all_) seen_.reserve(std::min(vocab_size, max_tokens));
  if (keeps_history_) history_.reserve(max_tokens);
}

BestWish Sampler::best_wish() const {
  constexpr uint32_t kForLargest = 8;  // The first few may be forbidden.
  if (takes_largest()) return {kForLargest};
  const bool rewards_repeats = options_.repetition_penalty < 1.0f ||
                               options_.presence_penalty < 0.0f ||
                               options_.frequency_penalty < 0.0f;
  if (rewards_repeats) return {};  // Any token might rise to the top.
  if (options_.greedy()) return {kMaxBestLogits};
  if (options_.top_n_sigma > 0.0f || options_.typical_p < 1.0f) return {};
  return {kMaxBestLogits, options_.temperature};
}

bool Sampler::Suppresses(TokenId token) const {
  return std::ranges::binary_search(options_.suppressed, token);
}

void Sampler::NotePrompt(std::span<const TokenId> tokens) {
  if (keeps_history_) history_.insert(history_.end(), tokens.begin(), tokens.end());
  // Presence and frequency look at generated tokens only; the prompt matters to repetition alone.
  if (!penalizes_all_ || options_.repetition_penalty == 1.0f) return;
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
  ++generated_count_;
  if (keeps_history_) history_.push_back(token);
  if (!penalizes_all_) return;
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

void Sampler::PenalizeAll(std::span<const TokenId> ahead, AdjustedRow& logits) const {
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

std::span<const TokenId> Sampler::Recent(size_t count, std::span<const TokenId> ahead,
                                         SamplerScratch& scratch) const {
  ahead = ahead.last(std::min(count, ahead.size()));
  const auto noted = std::span(history_).last(std::min(count - ahead.size(), history_.size()));
  if (ahead.empty()) return noted;
  scratch.recent.assign(noted.begin(), noted.end());
  scratch.recent.insert(scratch.recent.end(), ahead.begin(), ahead.end());
  return scratch.recent;
}

void Sampler::PenalizeRecent(std::span<const TokenId> ahead, SamplerScratch& scratch) const {
  const std::span<const TokenId> recent = Recent(options_.repeat_last_n, ahead, scratch);
  // By token: 1 + the times that it was generated, and 0 once it is penalized.
  const std::span<uint32_t> counts(scratch.selection);
  for (const TokenId id : recent) counts[Index(id)] = 1;
  for (const TokenId id : recent.last(std::min(recent.size(), generated_count_ + ahead.size()))) {
    ++counts[Index(id)];
  }
  for (const TokenId id : recent) {
    const uint32_t count = std::exchange(counts[Index(id)], 0);
    if (count > 0) Penalize(id, count - 1, scratch.adjusted);
  }
}

uint32_t Sampler::Adjust(std::span<const TokenId> banned, std::span<const TokenId> ahead,
                         std::span<const uint64_t> allowed, SamplerScratch& scratch) const {
  AdjustedRow& logits = scratch.adjusted;
  for (const auto& [id, bias] : options_.logit_bias) logits.Change(id) += bias;
  if (penalizes_all_) {
    PenalizeAll(ahead, logits);
  } else if (options_.has_penalties()) {
    PenalizeRecent(ahead, scratch);
  }
  if (options_.dry.on()) {
    ApplyDry(options_.dry, *tokenizer_, Recent(options_.dry.last_n, ahead, scratch),
             scratch.selection, scratch.dry, logits);
  }
  for (const TokenId id : options_.suppressed) logits.Change(id) = -INFINITY;
  for (const TokenId id : banned) logits.Change(id) = -INFINITY;
  if (!allowed.empty()) logits.Mask(allowed);
  return logits.ArgMax();
}

TokenId Sampler::Sample(const LogitsRow& raw, uint64_t position, SamplerScratch& scratch,
                        std::span<const TokenId> banned, std::span<const TokenId> ahead,
                        std::span<const uint64_t> allowed) const {
  KV_CHECK_EQ(raw.values.size(), vocab_size_);
  AdjustedRow& logits = scratch.adjusted;
  logits.Reset(raw);
  const uint32_t best = Adjust(banned, ahead, allowed, scratch);
  const float max = logits.value(best);
  if (options_.greedy() || !std::isfinite(max)) return logits.TokenAt(best);
  return DrawToken(options_, max, position, scratch);
}

std::optional<TokenId> Sampler::Sample(const BestLogits& best, uint64_t position,
                                       SamplerScratch& scratch, std::span<const TokenId> banned,
                                       std::span<const TokenId> ahead,
                                       std::span<const uint64_t> allowed) const {
  AdjustedRow& logits = scratch.adjusted;
  logits.Reset(best);
  const uint32_t first = Adjust(banned, ahead, allowed, scratch);
  const float max = logits.value(first);
  // Penalties and masks only lower a logit, and a bias raises it once.
  const auto [floor, raw_max] = std::ranges::minmax(best.values);
  Unlisted unlisted = {.ceiling = floor};
  uint32_t raised = 0;
  for (const auto& [id, bias] : options_.logit_bias) {
    if (bias <= 0.0f || std::ranges::binary_search(best.ids, static_cast<uint32_t>(Index(id))))
      continue;
    unlisted.ceiling = std::max(unlisted.ceiling, floor + bias);
    ++raised;
  }
  if (!(max > unlisted.ceiling) || !std::isfinite(max)) return std::nullopt;
  if (options_.greedy()) return logits.TokenAt(first);

  const auto weight = [&](float logit, float top) {
    return std::exp((double{logit} - top) / options_.temperature);
  };
  const double raw_rest = best.mass - MassOf(best.values, raw_max, options_.temperature);
  const double error = BestLogits::kMassError * best.mass, to_max = weight(raw_max, max);
  unlisted.most_mass = (raw_rest + error) * to_max + raised * weight(unlisted.ceiling, max);
  if (!std::isfinite(unlisted.most_mass)) return std::nullopt;
  if (allowed.empty()) {
    unlisted.least_mass =
        std::max(0.0, (raw_rest - error) * to_max - logits.unlisted_changes() * weight(floor, max));
  }
  return DrawListedToken(options_, max, unlisted, position, scratch);
}

namespace {

// `index` is that of the chosen token in scratch.adjusted.
LogProbReport ReportOf(float log_sum, uint32_t index, uint32_t top_count, SamplerScratch& scratch) {
  AdjustedRow& logits = scratch.adjusted;
  LogProbReport report;
  report.log_prob = logits.value(index) - log_sum;
  const uint32_t count =
      top_count == 0 ? 0 : logits.TopK(top_count, scratch.selection, scratch.ranking);
  report.top.reserve(count);
  for (const uint32_t ranked : std::span(scratch.ranking).first(count)) {
    report.top.push_back({logits.TokenAt(ranked), logits.value(ranked) - log_sum});
  }
  return report;
}

}  // namespace

LogProbReport ReportLogProbs(const LogitsRow& logits, TokenId token, uint32_t top_count,
                             SamplerScratch& scratch) {
  scratch.adjusted.Reset(logits);
  return ReportOf(LogSumExp(logits), static_cast<uint32_t>(Index(token)), top_count, scratch);
}

std::optional<LogProbReport> ReportLogProbs(const BestLogits& best, TokenId token,
                                            uint32_t top_count, SamplerScratch& scratch) {
  const auto found = std::ranges::find(best.ids, static_cast<uint32_t>(Index(token)));
  if (found == best.ids.end() || top_count > best.ids.size()) return std::nullopt;
  scratch.adjusted.Reset(best);
  return ReportOf(LogSumExp(best.maxima, best.sums),
                  static_cast<uint32_t>(found - best.ids.begin()), top_count, scratch);
}

uint32_t RankOf(const LogitsRow& logits, TokenId token) {
  const float own = logits.values[static_cast<size_t>(Index(token))];
  const auto better = std::count_if(logits.values.begin(), logits.values.end(),
                                    [own](float other) { return other > own; });
  return static_cast<uint32_t>(better) + 1;
}

}  // namespace kvasir
