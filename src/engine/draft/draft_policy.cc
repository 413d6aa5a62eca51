#include "engine/draft/draft_policy.h"

#include <algorithm>
#include <cmath>

#include "engine/draft/speculation.h"

namespace kvasir {
namespace {

// One stream needs no margin, because Rate is cautious: it assumes that unlikely guesses are verified
// too. The steps of several streams change in size all the time, and so are less well measured.
constexpr double kLeastRateAlone = 1.0;
constexpr double kLeastRateTogether = 1.15;
// A draft of any size is tried, because the formats of the weights matter as much as their number.
constexpr double kMaxAssumedShare = 0.2;
// The lesson of a useless draft costs about five steps, which is 1 % of these.
constexpr uint32_t kLongestRest = 512;
// While the draft reads, the streams wait for at most so many times the length of their step.
constexpr double kReadingStretch = 2.0;
constexpr uint32_t kLeastReadRows = 32;  // In smaller pieces, reading the weights takes most time.
constexpr uint32_t kLeastAnswer = 32;    // Any answer is expected to go on for so many tokens.

}  // namespace

DraftPolicy::DraftPolicy(const StepCost& model, uint32_t max_rows,
                         const StepCost::Options& model_size, const StepCost::Options& draft_size)
    : model_(model),
      max_rows_(max_rows),
      draft_size_(draft_size),
      assumed_share_(std::min(kMaxAssumedShare, draft_size.linear_macs / model_size.linear_macs)),
      learned_(draft_size) {}

double DraftPolicy::PlainStepUs(uint32_t stream_count) const {
  return model_.PredictGuessing(stream_count, stream_count);
}

double DraftPolicy::RoundUs(uint32_t stream_count) const {
  return learned_.rounds.decode_measured() ? learned_.rounds.PredictDecode(stream_count)
                                           : assumed_share_ * PlainStepUs(stream_count);
}

template <typename Visit>
void DraftPolicy::ForEachDepth(std::span<const Outlook> guessing, uint32_t stream_count,
                               uint32_t rows, const Visit& visit) const {
  // GrantDrafts would refuse a longer step. After the first round, the streams that are missing
  // here are taken to have their guesses.
  const bool all_guess = guessing.size() == stream_count || rows > stream_count;
  const double max_us =
      (all_guess ? kGuessingStretch : kBystanderStretch) * PlainStepUs(stream_count);
  const double before_us = model_.PredictGuessing(stream_count, rows);
  double tokens = 0;
  double draft_us = 0;
  for (uint32_t depth = 1; depth <= kMaxDraftTokens; ++depth) {
    uint32_t count = 0;
    double rounds = 0;
    for (const Outlook& stream : guessing) {
      if (stream.room < depth) continue;
      tokens += stream.chance * std::pow(stream.acceptance, depth);
      rounds = std::max(rounds, stream.rounds_per_guess);
      ++count;
    }
    rows += count;
    if (count == 0 || rows > max_rows_) return;
    draft_us += rounds * RoundUs(count);
    const double step_us = model_.PredictGuessing(stream_count, rows);
    // Noise can make more rows look faster than fewer.
    if (step_us <= max_us) visit(Gain{tokens, draft_us + std::max(0.0, step_us - before_us)});
  }
}

double DraftPolicy::Rate(std::span<const Outlook> guessing, uint32_t stream_count) const {
  const double plain_us = PlainStepUs(stream_count);
  double best = 0;
  ForEachDepth(guessing, stream_count, stream_count, [&](Gain gain) {
    best = std::max(best, (stream_count + gain.tokens) / (plain_us + gain.us));
  });
  const double margin = stream_count == 1 ? kLeastRateAlone : kLeastRateTogether;
  return best >= margin * stream_count / plain_us ? best : 0;
}

bool DraftPolicy::PaysToGuessMore(std::span<const Outlook> guessing, uint32_t stream_count,
                                  uint32_t rows, double rate) const {
  bool pays = false;
  ForEachDepth(guessing, stream_count, rows,
               [&](Gain gain) { pays = pays || gain.tokens > rate * gain.us; });
  return pays;
}

// Until a piece was measured, any text is taken to cost one round.
double DraftPolicy::ReadingUs(const Unread& text) const {
  const double work = learned_.rounds.Work(text.rows, text.computed);
  return std::max(RoundUs(1), work * learned_.us_per_work.value());
}

bool DraftPolicy::PaysToRead(const Unread& text, uint32_t stream_count, double rate) const {
  // The first tokens may only open the reasoning, so reading before them would delay the first text.
  constexpr uint32_t kOpeningTokens = 3;
  if (text.generated < kOpeningTokens) return false;
  // An answer that is longer than usual is expected to double its length.
  const double generated = text.generated;
  const double expected =
      std::max({learned_.answer_tokens.value() - generated, generated, double{kLeastAnswer}});
  const double tokens = std::min<double>(expected, text.room) * learned_.free_steps.value();
  const double saved_us = PlainStepUs(stream_count) / stream_count - 1 / rate;
  return tokens * saved_us > ReadingUs(text);
}

uint32_t DraftPolicy::RowsToRead(const Unread& text, uint32_t stream_count) const {
  if (learned_.us_per_work.value() == 0) return 2 * kLeastReadRows;
  const double share = kReadingStretch * PlainStepUs(stream_count) / ReadingUs(text);
  return std::max(kLeastReadRows, static_cast<uint32_t>(std::min(share, 1.0) * text.rows));
}

uint32_t DraftPolicy::ClassOf(float confidence) {
  if (!(confidence > 0.0f)) return 0;  // NaN too.
  return static_cast<uint32_t>(
      std::min(confidence * kConfidenceClasses, kConfidenceClasses - 1.0f));
}

namespace {

// The chance of a guess before any was judged: a draft is right more often than it believes.
double AssumedChance(float confidence) {
  return confidence > 0.0f ? 0.25 + 0.72 * std::min(1.0, double{confidence}) : 0.25;
}

}  // namespace

double DraftPolicy::ChanceOf(bool sampled, float confidence) const {
  const double surprise = learned_.surprise[sampled ? 1 : 0][ClassOf(confidence)].value();
  return std::clamp(AssumedChance(confidence) + surprise, 0.01, 0.99);
}

void DraftPolicy::ObserveGuess(bool sampled, float confidence, bool right) {
  const double outcome = right ? 1 : 0;
  learned_.acceptance[sampled ? 1 : 0].Observe(outcome);
  learned_.surprise[sampled ? 1 : 0][ClassOf(confidence)].Observe(outcome -
                                                                  AssumedChance(confidence));
}

void DraftPolicy::ObserveRound(uint32_t stream_count, TimeUs elapsed_us) {
  learned_.rounds.ObserveDecode(stream_count, elapsed_us);
  rested_steps_ = 0;
}

void DraftPolicy::ObserveReading(uint32_t rows, uint32_t depth, TimeUs elapsed_us) {
  if (rows < kLeastReadRows) return;
  learned_.us_per_work.Observe(static_cast<double>(elapsed_us) / learned_.rounds.Work(rows, depth));
}

void DraftPolicy::ObserveRest() {
  if (++rested_steps_ < kLongestRest) return;
  rested_steps_ = 0;
  // The other measurements go on while the draft rests.
  Learned fresh(draft_size_);
  fresh.answer_tokens = learned_.answer_tokens;
  fresh.free_steps = learned_.free_steps;
  learned_ = fresh;
}

}  // namespace kvasir
