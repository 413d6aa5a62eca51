#include "engine/scheduler/step_length.h"

#include <algorithm>
#include <cmath>

namespace kvasir {
namespace {

// The limit leaves room for a wrong prediction, so that no step takes five seconds. On a machine
// that needs about a second for each token, a step may take as long as kLongestStepDecodes decode
// steps instead. Otherwise its prefill would be mostly overhead.
constexpr double kLongestStepUs = 3'500'000;
constexpr double kLongestStepDecodes = 4;
// In an MoE model, a few rows read nearly as many experts as many rows do. So cutting a step may
// raise the cost of a row by at most this factor.
constexpr double kMaxCutCost = 1.25;
// Until the speed is measured, the machine may be so many times slower than is assumed.
constexpr double kMaxUnknownSlowness = 64;
// Cutting a short prompt delays its first token by a whole step, so the step may stretch for it.
constexpr uint32_t kShortPromptRows = 48;
constexpr double kShortPromptGraceUs = 1'000'000;
// A lone prompt's steps are shortened so that a new request can join sooner. That may cost this
// share of the throughput. Such steps consist of whole tiles of the matrix kernels.
constexpr double kMaxShorteningLoss = 0.02;
constexpr uint32_t kTileRows = 16, kMinShortenedRows = 32;
// A prompt gets a probe if it has so many rows that this costs about a hundredth of its time, and if
// it takes so long that shorter steps matter.
constexpr uint32_t kMinRowsForProbe = 256;
constexpr double kMinUsForProbe = 1'000'000;

// The fewest rows to which a step of `rows` may be cut. Only models with experts need many.
uint32_t LeastCutRows(const StepCost& cost, uint32_t depth, uint32_t rows) {
  const double max_work = kMaxCutCost * cost.Work(rows, depth);
  uint32_t least = StepCost::kInformativeRows;
  while (least < rows && cost.Work(least, depth) * rows > max_work * least) {
    least += StepCost::kInformativeRows;
  }
  return least;
}

// With an overhead of o rows, steps of r rows lose the share o / r. Returns the r that loses
// kMaxShorteningLoss more than `longest` does.
uint32_t ShortenedRows(const StepCost& cost, uint32_t longest) {
  const double rows =
      1 / (1.0 / std::max(longest, 1U) + kMaxShorteningLoss / cost.LoneOverheadRows());
  return std::max(
      kMinShortenedRows,
      static_cast<uint32_t>(std::ceil(rows / cost.overlap_gain() / kTileRows)) * kTileRows);
}

// Whether the steps of the plan's first prompt are shortened for requests that may arrive.
bool ShortensSteps(const SchedulerOptions& options, const StepCost& cost, const StepPlan& plan) {
  // Beside streams and other prompts, the size of a piece limits the step instead.
  const bool is_alone = plan.batch.sequences.empty();
  return is_alone && cost.knows_rate() && !cost.has_experts() && options.prefill_chunk == 0;
}

}  // namespace

bool NeedsOverheadProbe(const SchedulerOptions& options, const StepCost& cost, const StepPlan& plan,
                        uint32_t depth, uint32_t rows) {
  return ShortensSteps(options, cost, plan) && !cost.IsFresh(1) && rows >= kMinRowsForProbe &&
         cost.MicrosecondsFor(cost.Work(rows, depth)) >= kMinUsForProbe;
}

uint32_t RowsWithinLongestStep(const SchedulerOptions& options, const StepCost& cost,
                               const StepPlan& plan, uint32_t depth, uint32_t rows) {
  // kNever means that the experts are on disk. Every step reads them again, so no step is cut.
  if (options.long_step_us == kNever) return rows;
  const bool is_short = rows <= kShortPromptRows;
  if (is_short && !cost.knows_rate()) return rows;
  double budget_us = kLongestStepUs / kMaxUnknownSlowness;
  uint32_t least = StepCost::kRateRows;
  if (cost.knows_rate()) {
    const double decode_us = cost.decode_measured() ? cost.PredictDecode(1) : 0;
    budget_us = std::max(kLongestStepUs, kLongestStepDecodes * decode_us);
    // The streams' time counts against the limit, but leaves at least half of it to the prompts.
    budget_us -= plan.decode_rows > 0 ? std::min(plan.decode_us, budget_us / 2) : 0;
    least = LeastCutRows(cost, depth, rows);
    if (ShortensSteps(options, cost, plan) && cost.decode_measured()) {
      const uint32_t most =
          ShortenedRows(cost, cost.RowsWithin(budget_us, depth, options.max_batch_tokens));
      if (rows > most + kTileRows) rows = most;
    }
  }
  budget_us -= cost.MicrosecondsFor(plan.prefill_work);
  const bool stays_whole =
      is_short && cost.RowsWithin(budget_us + kShortPromptGraceUs, depth, rows) == rows;
  if (stays_whole) return rows;
  const uint32_t guaranteed = plan.prefill_rows == 0 ? std::min(rows, least) : 0;
  return std::max(guaranteed, cost.RowsWithin(budget_us, depth, rows));
}

}  // namespace kvasir
