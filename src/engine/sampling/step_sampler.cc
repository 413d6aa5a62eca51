#include "engine/sampling/step_sampler.h"

#include <algorithm>
#include <cmath>
#include <utility>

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
  uint32_t workers = team == nullptr ? 1 : static_cast<uint32_t>(team->worker_count());
  // The threads that send the tokens need a core. If they took the engine's, a GPU would wait.
  if (runner.profile().launch_us > 0 && workers > 1) --workers;
  for (uint32_t i = 0; i < std::min({workers, max_samples, kMaxWorkers}); ++i) {
    scratch_.emplace_back(runner.config().vocab_size);
  }
  answers_.reserve(max_samples);
  tokens_.reserve(max_samples);
  fetched_rows_.reserve(max_samples);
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
  if (std::ranges::any_of(answers_, &Answer::grammar))
    std::ranges::sort(answers_, {}, &Answer::grammar);
  Share(answers_.size(), [&](uint32_t answer, SamplerScratch&) { FollowGrammarOf(plan, answer); });
}

// The first answer of each grammar stands for all of them.
void StepSampler::FollowGrammarOf(const StepPlan& plan, uint32_t first_answer) {
  const Answer& first = answers_[first_answer];
  if (first.grammar == nullptr) return Prepare(plan, first);
  if (first_answer > 0 && answers_[first_answer - 1].grammar == first.grammar) return;
  for (const Answer& answer : std::span(answers_).subspan(first_answer)) {
    if (answer.grammar != first.grammar) return;
    Prepare(plan, answer);
  }
}

TokenId StepSampler::LargestOf(uint32_t row) const {
  const std::optional<BestLogits> best = runner_.best_logits(row);
  return TokenId{static_cast<int32_t>(best.has_value() ? best->ids[ArgMax(best->values)]
                                                       : ArgMax(runner_.logits_row(row)))};
}

void StepSampler::Prepare(const StepPlan& plan, const Answer& answer) {
  for (uint32_t i = answer.begin; i < answer.end; ++i) {
    const PlannedSample& sample = plan.samples[i];
    const bool decided = i > answer.begin && tokens_[i - 1].token != kUndecided;
    if (decided && tokens_[i - 1].token != sample.ahead.back()) return;
    const TokenId largest =
        sample.sequence->chooses_largest() ? LargestOf(sample.logits_row) : kUndecided;
    tokens_[i].token = sample.sequence->ChooseLargest(largest, sample.ahead).value_or(kUndecided);
    if (tokens_[i].token == kUndecided) sample.sequence->Allow(sample.ahead, &masks_[i]);
  }
}

void StepSampler::Sample(const StepPlan& plan) {
  scores_.clear();
  scores_.resize(plan.scores.size());
  Share(answers_.size() + scores_.size(), [&](uint32_t unit, SamplerScratch& scratch) {
    if (unit < answers_.size()) return SampleAnswer(plan, answers_[unit], scratch);
    const size_t score = unit - answers_.size();
    Score(plan.scores[score], scores_[score], scratch);
  });
  std::erase_if(answers_, [](const Answer& answer) { return answer.begin == answer.end; });
  if (answers_.empty()) return;
  fetched_rows_.clear();
  for (const Answer& answer : answers_) {
    for (uint32_t i = answer.begin; i < answer.end; ++i)
      fetched_rows_.push_back(plan.samples[i].logits_row);
  }
  runner_.FetchLogits(fetched_rows_);
  Share(answers_.size(), [&](uint32_t unit, SamplerScratch& scratch) {
    SampleAnswer(plan, answers_[unit], scratch);
  });
}

bool StepSampler::SampleAmongBest(const PlannedSample& sample, uint32_t index,
                                  const BestLogits& best, SamplerScratch& scratch) {
  SampledToken& sampled = tokens_[index];
  if (sampled.token == kUndecided) {
    sampled.token = sample.sequence->ChooseAmong(masks_[index], best, scratch, sample.ahead)
                        .value_or(kUndecided);
  }
  if (sampled.token == kUndecided || !sample.want_logprobs) return sampled.token != kUndecided;
  std::optional<LogProbReport> report =
      ReportLogProbs(best, sampled.token, sample.top_logprobs, scratch);
  if (!report.has_value()) return false;
  sampled.logprobs = *std::move(report);
  return true;
}

void StepSampler::SampleAnswer(const StepPlan& plan, Answer& answer, SamplerScratch& scratch) {
  for (uint32_t i = std::exchange(answer.begin, answer.end); i < answer.end; ++i) {
    const PlannedSample& sample = plan.samples[i];
    if (!sample.ahead.empty() && tokens_[i - 1].token != sample.ahead.back()) return;
    if (const std::optional<BestLogits> best = runner_.best_logits(sample.logits_row)) {
      if (SampleAmongBest(sample, i, *best, scratch)) continue;
      answer.begin = i;
      return;
    }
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
