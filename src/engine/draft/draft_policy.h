// DraftPolicy: decides from measurements whether a draft model reads and guesses, and how far.
//
// Guesses from a draft are not free: each round of them is a step of the draft, and then a row in
// the model's step for each stream. Rate compares all numbers of rounds, and returns the best rate
// of tokens that they promise. While the draft guesses, its confidence tells how likely each guess
// is right. Another round pays if it promises more tokens than that rate gives in the same time.
//
// Under load the model's rows are not cheap, so no number of rounds pays and the draft rests. It
// does not read then either: a text is read only if the rest of its answer is expected to repay that.
// A resting draft measures nothing, so after a long rest all measurements are forgotten.
//
// Deterministic: a function of what it was told. Thread: one at a time.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_POLICY_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_POLICY_H_

#include <array>
#include <cstdint>
#include <span>

#include "base/clock.h"
#include "engine/scheduler/step_cost.h"

namespace kvasir {

// A mean that begins with an assumed value, and in the end follows the newest observations.
class FadingMean {
 public:
  // `prior` counts as `prior_weight` observations; the mean follows about the last `window`.
  constexpr FadingMean(double prior, uint32_t prior_weight, uint32_t window)
      : value_(prior), weight_(prior_weight), window_(window) {}

  void Observe(double value) {
    if (weight_ < window_) ++weight_;
    value_ += (value - value_) / weight_;
  }
  double value() const { return value_; }

 private:
  double value_;
  uint32_t weight_;
  uint32_t window_;
};

class DraftPolicy {
 public:
  // A stream for which the draft may guess in this step.
  struct Outlook {
    double acceptance = 0;  // The chance of a guess if all before it are right.
    uint32_t room = 0;      // Further guesses that would be of use.
    double chance = 1;      // That its guesses so far are all right.
    double rounds_per_guess = 1;
  };
  // A stream whose text the draft has not read to its end.
  struct Unread {
    uint32_t computed = 0;
    uint32_t rows = 0;
    uint32_t generated = 0;  // Tokens of its answer so far,
    uint32_t room = 0;       // and the most that can follow.
  };

  // `model` predicts the model's steps, which have at most `max_rows`. It must outlive this object.
  DraftPolicy(const StepCost& model, uint32_t max_rows, const StepCost::Options& model_size,
              const StepCost::Options& draft_size);

  // Tokens per microsecond of `stream_count` streams if the draft guesses for some of them; 0 if
  // that is not expected to beat a step without guesses.
  double Rate(std::span<const Outlook> guessing, uint32_t stream_count) const;
  // Whether further rounds pay, when the model's step has `rows` rows so far.
  bool PaysToGuessMore(std::span<const Outlook> guessing, uint32_t stream_count, uint32_t rows,
                       double rate) const;
  bool PaysToRead(const Unread& text, uint32_t stream_count, double rate) const;
  // The most rows of a text that the draft reads between two steps of the streams.
  uint32_t RowsToRead(const Unread& text, uint32_t stream_count) const;

  // The share of right guesses in recent answers, greedy or sampled.
  double acceptance(bool sampled) const { return learned_.acceptance[sampled ? 1 : 0].value(); }
  // The chance of a guess to which the draft gives the probability `confidence`.
  double ChanceOf(bool sampled, float confidence) const;

  void ObserveGuess(bool sampled, float confidence, bool right);
  void ObserveRound(uint32_t stream_count, TimeUs elapsed_us);
  void ObserveReading(uint32_t rows, uint32_t depth, TimeUs elapsed_us);
  void ObserveAnswer(uint32_t generated) { learned_.answer_tokens.Observe(generated); }
  // Called for each step with streams. Steps that also read prompts verify no guesses.
  void ObserveStep(bool with_prompts) { learned_.free_steps.Observe(with_prompts ? 0 : 1); }
  // Called for each step in which guessing would not have paid.
  void ObserveRest();

 private:
  static constexpr uint32_t kConfidenceClasses = 10;
  struct Learned {
    explicit Learned(const StepCost::Options& draft_size) : rounds(draft_size) {}

    StepCost rounds;  // Its rows are streams.
    FadingMean us_per_work{0, 0, 8};
    std::array<FadingMean, 2> acceptance = {{{0.72, 16, 128}, {0.6, 16, 128}}};
    // [sampled][class of confidence] The share of right guesses, less the one that is assumed.
    struct Surprise : FadingMean {
      Surprise() : FadingMean(0, 6, 64) {}
    };
    std::array<std::array<Surprise, kConfidenceClasses>, 2> surprise;
    FadingMean answer_tokens{200, 2, 16};
    FadingMean free_steps{1, 32, 32};
  };
  struct Gain {
    double tokens = 0;
    double us = 0;
  };

  // Calls visit(gain) with what one more guess adds, then with what two add, and so on.
  template <typename Visit>
  void ForEachDepth(std::span<const Outlook> guessing, uint32_t stream_count, uint32_t rows,
                    const Visit& visit) const;
  double PlainStepUs(uint32_t stream_count) const;  // The model's, without guesses.
  double RoundUs(uint32_t stream_count) const;
  double ReadingUs(const Unread& text) const;
  static uint32_t ClassOf(float confidence);

  const StepCost& model_;
  const uint32_t max_rows_;
  const StepCost::Options draft_size_;
  const double assumed_share_;  // The time of a round relative to the model's step, until measured.
  Learned learned_;
  uint32_t rested_steps_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_POLICY_H_
