#include "engine/sampling/step_sampler.h"

#include <algorithm>
#include <cmath>

#include "base/check.h"
#include "base/worker_team.h"

namespace kvasir {
namespace {

// In place of a token. No guess equals either of them.
constexpr TokenId kNotNeeded{-1};  // The sample follows a wrong guess.
constexpr TokenId kUndecided{-2};  // The second phase chooses it.

bool HasFiniteMaximum(const LogitsRow& logits) {
  return std::isfinite(logits.values[ArgMax(logits)]);
}

}  // namespace

StepSampler::StepSampler(ModelRunner& runner, WorkerTeam* team, uint32_t max_samples)
    : runner_(runner), team_(team), masks_(max_samples) {
  const uint32_t workers = team == nullptr ? 1 : static_cast<uint32_t>(team->worker_count());
  for (uint32_t i = 0; i < std::min({workers, max_samples, kMaxWorkers}); ++i) {
    scratch_.emplace_back(runner.config().vocab_size);
  }
  answers_.reserve(max_samples);
  tokens_.reserve(max_samples);
}

template <typename Body>
void StepSampler::Share(size_t unit_count, const Body& body) {
  const auto units = static_cast<uint32_t>(unit_count);
  const int most = static_cast<int>(std::min(unit_count, scratch_.size()));
  if (most <= 1) {
    for (uint32_t unit = 0; unit < units; ++unit) body(unit, scratch_[0]);
    return;
  }
  // RunElastic would take the wait for the last answer for a sign that the cores are crowded.
  team_->RunOn(std::min(most, team_->elastic_count()), [&](int worker) {
    team_->Claim(units, /*grain=*/1, [&](uint32_t unit, uint32_t /*end*/) {
      body(unit, scratch_[static_cast<size_t>(worker)]);
    });
  });
}

void StepSampler::FollowGrammars(const StepPlan& plan) {
  KV_CHECK_LE(plan.samples.size(), masks_.size());
  answers_.clear();
  tokens_.clear();
  for (uint32_t i = 0; i < plan.samples.size(); ++i) {
    const PlannedSample& sample = plan.samples[i];
    if (sample.ahead.empty()) answers_.push_back({i, i, sample.sequence->grammar()});
    ++answers_.back().end;
    tokens_.emplace_back().token = kNotNeeded;
  }
  Share(answers_.size(), [&](uint32_t answer, SamplerScratch&) { FollowGrammarOf(plan, answer); });
}

// The first answer of each grammar stands for all of them.
void StepSampler::FollowGrammarOf(const StepPlan& plan, uint32_t first_answer) {
  const Answer& first = answers_[first_answer];
  if (first.grammar == nullptr) return Prepare(plan, first);
  const std::span<const Answer> all = answers_;
  for (const Answer& earlier : all.first(first_answer)) {
    if (earlier.grammar == first.grammar) return;
  }
  for (const Answer& answer : all.subspan(first_answer)) {
    if (answer.grammar == first.grammar) Prepare(plan, answer);
  }
}

void StepSampler::Prepare(const StepPlan& plan, const Answer& answer) {
  for (uint32_t i = answer.begin; i < answer.end; ++i) {
    const PlannedSample& sample = plan.samples[i];
    const bool decided = i > answer.begin && tokens_[i - 1].token != kUndecided;
    if (decided && tokens_[i - 1].token != sample.ahead.back()) return;
    const LogitsRow logits = runner_.logits_row(sample.logits_row);
    tokens_[i].token = sample.sequence->ChooseLargest(logits, sample.ahead).value_or(kUndecided);
    if (tokens_[i].token == kUndecided) sample.sequence->Allow(sample.ahead, &masks_[i]);
  }
}

void StepSampler::Sample(const StepPlan& plan) {
  // AllLogits uses the GPU, so the workers cannot call it.
  for (size_t i = 0; i < plan.samples.size(); ++i) {
    const PlannedSample& sample = plan.samples[i];
    if (tokens_[i].token == kUndecided && sample.sequence->ReadsAll(sample.ahead)) {
      runner_.AllLogits(sample.logits_row);
    }
  }
  scores_.clear();
  scores_.resize(plan.scores.size());
  Share(answers_.size() + scores_.size(), [&](uint32_t unit, SamplerScratch& scratch) {
    if (unit < answers_.size()) return SampleAnswer(plan, answers_[unit], scratch);
    const size_t score = unit - answers_.size();
    Score(plan.scores[score], scores_[score], scratch);
  });
}

void StepSampler::SampleAnswer(const StepPlan& plan, const Answer& answer,
                               SamplerScratch& scratch) {
  for (uint32_t i = answer.begin; i < answer.end; ++i) {
    const PlannedSample& sample = plan.samples[i];
    if (i > answer.begin && tokens_[i - 1].token != sample.ahead.back()) return;
    const LogitsRow logits = runner_.logits_row(sample.logits_row);
    SampledToken& sampled = tokens_[i];
    sampled.is_finite = HasFiniteMaximum(logits);
    if (sampled.token == kUndecided) {
      sampled.token = sample.sequence->ChooseAmong(masks_[i], logits, scratch, sample.ahead);
    }
    if (sample.want_logprobs) {
      sampled.logprobs = ReportLogProbs(logits, sampled.token, sample.top_logprobs, scratch);
    }
  }
}

void StepSampler::Score(const PlannedScore& score, SampledToken& result,
                        SamplerScratch& scratch) const {
  if (score.want_hidden) {
    const std::span<const float> hidden = runner_.hidden(score.logits_row);
    result.hidden.assign(hidden.begin(), hidden.end());
    result.is_finite =
        std::ranges::all_of(hidden, [](float value) { return std::isfinite(value); });
    return;
  }
  const LogitsRow logits = runner_.logits_row(score.logits_row);
  result.token = score.next;
  result.is_finite = HasFiniteMaximum(logits);
  result.logprobs = ReportLogProbs(logits, score.next, score.top_logprobs, scratch);
  result.logprobs.rank = RankOf(logits, score.next);
}

}  // namespace kvasir
