// StepCost: predicts how long a step takes, learned from steps that were measured.
//
// Steps without prompts are small: neither bytes nor arithmetic alone decide, and kernels change
// their shape. So each number of rows up to 64 has a time of its own, an average of measured steps,
// and so have four ranges in each doubling beyond. Times are kept as if the streams had no context,
// and scaled by the bytes of KV that they read. Numbers that were never measured are estimated from
// their neighbours, and averages that were not renewed for long drift back to that estimate, so
// that a machine that has changed is tried again.
//
// With many prompt rows, arithmetic decides how long they take. With few, this is only an estimate. The work of a row with d
// tokens before it, in int8 multiply-accumulates or what takes as long as one, is
//
//   linear_macs + attention_macs * d
//
// The work done per second is learned from steps with prompts. The first large step replaces the
// rate of the options. For a small piece beside streams only the time that it adds counts, so the
// pieces grow until they use the arithmetic that the streams leave idle. The share of attention in a row's time is learned from
// steps that had only prompts.
//
// With routed experts, more rows read more of them: 8 rows read 57 of 256 experts if each chooses 8
// evenly. So another row of a small step is expensive, and a small piece of a prompt costs at least
// the reading of its experts.
//
// Deterministic: a function of what it was told. Thread: one at a time.
#ifndef KVASIR_ENGINE_SCHEDULER_STEP_COST_H_
#define KVASIR_ENGINE_SCHEDULER_STEP_COST_H_

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdint>

#include "base/clock.h"
#include "engine/scheduler/lone_stream_cost.h"
#include "model/device_profile.h"

namespace kvasir {

// A step with prompts takes at most so many times as long as one of the streams alone.
inline constexpr double kMaxStretch = 3.0;

class StepCost {
 public:
  struct Options {
    double linear_macs = 1e8;       // Per row, all layers.
    double attention_macs = 3.5e4;  // Per row and token before it.
    double initial_macs_per_us = 5e4;
    double expert_macs = 0.0;   // The share of linear_macs in routed experts.
    double chosen_share = 1.0;  // The share of those experts that one row uses.
    // The bytes of KV that a stream reads for each token of its context, over those of the weights.
    double context_share = 0.0;
    DeviceProfile device = {};
    bool knows_rate = false;  // Otherwise initial_macs_per_us is a guess, and may be far off.
    bool unpacks_weights =
        true;  // False if the kernels of a short prefill step read them directly.
  };
  explicit StepCost(const Options& options);

  // Steps without prompts.

  // The streams' mean context from now on.
  void SetStreamContext(double tokens) { stream_context_ = tokens; }
  // `guess_rows` of the rows read no further context. Ignored: 0 rows or time.
  void ObserveDecode(uint32_t rows, TimeUs elapsed_us, uint32_t guess_rows = 0);
  // In microseconds once any such step was measured; before that in some unit. Above 0.
  // REQUIRES: rows > 0.
  double PredictDecode(uint32_t rows, uint32_t guess_rows = 0) const;
  bool decode_measured() const { return decode_measured_; }
  // Whether PredictDecode(rows) rests on several measurements, one of them recent. Also true
  // while there is no measurement at all, because waiting for one is pointless.
  bool KnowsDecode(uint32_t rows) const;
  // Whether a step of so many rows was measured lately.
  bool IsFresh(uint32_t rows) const { return IsFresh(sizes_[SizeOf(rows)]); }
  // Called beside ObserveDecode for a step of one stream and its guesses.
  void ObserveLoneStream(uint32_t rows, TimeUs elapsed_us) { lone_.Observe(rows, elapsed_us); }
  // As PredictDecode, to decide about the guesses of `stream_count` streams. `rows` includes their own.
  double PredictGuessing(uint32_t stream_count, uint32_t rows) const;

  // Prompt rows.

  // The work of `rows` consecutive rows that begin at `depth`.
  double Work(uint32_t rows, uint32_t depth) const;
  double MicrosecondsFor(double work) const { return work / macs_per_us_; }
  double RowUs() const { return MicrosecondsFor(Work(kRateRows, 0)) / kRateRows; }  // At depth 0.
  // The most rows from `depth` on, at most `limit`, that take no longer than `budget_us`; may be 0.
  uint32_t RowsWithin(double budget_us, uint32_t depth, uint32_t limit) const;
  // The time that is lost if prompts are read in one more step, in prompt rows. The step also has
  // the rows of `stream_count` streams, whose Work is `streams_work`. Above 0.
  double OverheadRows(uint32_t stream_count, double streams_work) const;
  // The same for a step of one prompt alone, which gives no token.
  double LoneOverheadRows() const;
  // A step beside streams had prompt rows of this `work`, and they made it `elapsed_us` longer.
  void ObservePromptsBesideStreams(double work, TimeUs elapsed_us);
  // The time of fewer prompt rows than this is lost in the variation between steps.
  static constexpr uint32_t kInformativeRows = 16;
  // From so many prompt rows on, the time of a whole step tells the rate of the arithmetic.
  static constexpr uint32_t kRateRows = 32;
  // Such a step had this `work` in all its rows, and took that long.
  void ObserveLargeStep(double work, TimeUs elapsed_us);
  // A step of nothing but prompt rows took that long.
  void ObservePrompts(double work, uint32_t rows, TimeUs elapsed_us);
  // How much faster the learned rate is than in the last step of prompts alone; at least 1. Pieces beside
  // streams raise it, because they use idle arithmetic.
  double overlap_gain() const { return std::max(1.0, macs_per_us_ / alone_macs_per_us_); }
  bool has_experts() const { return options_.expert_macs > 0; }
  double macs_per_us() const { return macs_per_us_; }
  bool knows_rate() const { return rate_measured_ || options_.knows_rate; }
  // The extra cost of a row per preceding token, relative to a row at depth 0. It comes from the
  // options until it is measured, and stays within a factor of 8 of that value.
  double depth_cost() const;
  double assumed_depth_cost() const { return options_.attention_macs / options_.linear_macs; }

 private:
  // What is known of the steps of one number of rows, or of a range.
  struct Size {
    double rows = 0, us = 0;   // Averages; 0: never measured.
    uint32_t count = 0;        // Measurements, up to kEnough.
    uint64_t measured_at = 0;  // The last measured step.
  };
  static constexpr uint32_t kExactRows = 64, kSizes = kExactRows + 4 * 6 + 1;

  static uint32_t SizeOf(uint32_t rows);
  bool IsFresh(const Size& size) const;
  double ContextFactor(uint32_t rows, uint32_t guess_rows) const;
  double PredictWithoutContext(uint32_t rows) const;
  // The experts that `rows` rows read, in units of those of one row.
  double ExpertsRead(double rows) const;
  // The time that is assumed for a step without prompts, relative to a step of one row.
  double ShapeOf(double rows) const;
  // The work of prompt rows, without their attention.
  double LinearWork(uint32_t rows) const;
  void LearnRate(double work, TimeUs elapsed_us);

  Options options_;
  LoneStreamCost lone_;
  std::array<Size, kSizes> sizes_{};
  double stream_context_ = 0;
  uint64_t step_count_ = 0;
  bool decode_measured_ = false;
  bool rate_measured_ = false;
  double macs_per_us_;
  double alone_macs_per_us_ = HUGE_VAL;
  // Sums over the steps of prompts, older ones fading: rows r, pairs of a row and a token before it
  // p, microseconds t. time = a * r + b * p by least squares.
  double rr_ = 0, rp_ = 0, pp_ = 0, rt_ = 0, pt_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_STEP_COST_H_
