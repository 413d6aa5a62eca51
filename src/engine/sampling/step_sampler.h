// StepSampler: chooses the tokens of a step from its logits, on the workers.
//
// It has two phases. The first does all that needs a grammar: it takes the largest logit where that
// decides, and otherwise computes the mask. The answers of one grammar share its states, so one
// worker takes all of them, and no lock is needed. The second phase applies masks and penalties,
// draws, and computes log-probabilities. Any worker takes any answer there. If a GPU has sent only a
// row's best logits and they do not decide, the answer goes on after all such rows were fetched.
//
// Invariant: the tokens are those of Sequence::Choose, however many workers there are.
// Thread: engine thread. A steady step allocates nothing but reports of log-probabilities.
#ifndef KVASIR_ENGINE_SAMPLING_STEP_SAMPLER_H_
#define KVASIR_ENGINE_SAMPLING_STEP_SAMPLER_H_

#include <cstdint>
#include <span>
#include <vector>

#include "engine/sampling/sampler.h"
#include "engine/scheduler/step_plan.h"
#include "model/runner.h"

namespace kvasir {

class WorkerTeam;

class StepSampler {
 public:
  // Each worker that samples needs a SamplerScratch, which takes megabytes.
  static constexpr uint32_t kMaxWorkers = 16;

  // `team` may be null: the calling thread then does all the work. The runner and the team must
  // outlive it. A plan has at most `max_samples` samples.
  StepSampler(ModelRunner& runner, WorkerTeam* team, uint32_t max_samples);

  // The two phases, to be called in this order after the runner has computed the plan's batch.
  void FollowGrammars(const StepPlan& plan);
  void Sample(const StepPlan& plan);

  // As Scheduler::Commit takes them.
  std::span<const SampledToken> tokens() const { return tokens_; }
  std::span<const SampledToken> scores() const { return scores_; }

 private:
  // The samples of one answer: that of its known tokens, and one for each guess.
  struct Answer {
    uint32_t begin = 0;
    uint32_t end = 0;
    const Grammar* grammar = nullptr;
  };

  // Calls body(unit, scratch) for each unit below `unit_count`.
  template <typename Body>
  void Share(size_t unit_count, const Body& body);
  void FollowGrammarOf(const StepPlan& plan, uint32_t first_answer);
  void Prepare(const StepPlan& plan, const Answer& answer);
  // Moves answer.begin to the first sample that needs its whole row, or else to the end.
  void SampleAnswer(const StepPlan& plan, Answer& answer, SamplerScratch& scratch);
  bool SampleAmongBest(const PlannedSample& sample, uint32_t index, const BestLogits& best,
                       SamplerScratch& scratch);
  TokenId LargestOf(uint32_t row) const;
  void Score(const PlannedScore& score, SampledToken& result, SamplerScratch& scratch) const;

  ModelRunner& runner_;
  WorkerTeam* const team_;
  std::vector<SamplerScratch> scratch_;  // By worker.
  std::vector<Answer> answers_;          // Those of one grammar are neighbours.
  std::vector<uint32_t> fetched_rows_;
  std::vector<std::vector<uint64_t>> masks_;  // By sample; empty: all tokens are allowed.
  std::vector<SampledToken> tokens_;
  std::vector<SampledToken> scores_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SAMPLING_STEP_SAMPLER_H_
