// The limit on a step's time. A new request cannot join a step that has begun, and progress shows only
// between steps. So no step takes more than a few seconds, and less where that costs hardly any throughput.
// Thread: pure functions.
#ifndef KVASIR_ENGINE_SCHEDULER_STEP_LENGTH_H_
#define KVASIR_ENGINE_SCHEDULER_STEP_LENGTH_H_

#include <cstdint>

#include "engine/scheduler/scheduler_options.h"
#include "engine/scheduler/step_cost.h"
#include "engine/scheduler/step_plan.h"

namespace kvasir {

// Whether a lone prompt with `rows` rows from `depth` on should first get a step of one row. The
// overhead of a step follows from that time. A new server has not measured it, and a busy one only
// extrapolates it from large batches, far too high. Either would keep the longest steps.
bool NeedsOverheadProbe(const SchedulerOptions& options, const StepCost& cost, const StepPlan& plan,
                        uint32_t depth, uint32_t rows);

// How many of a prompt's `rows` from `depth` on may join the plan. The first prompt of a step always
// gets enough for a measurement, and to repay reading the experts.
uint32_t RowsWithinLongestStep(const SchedulerOptions& options, const StepCost& cost,
                               const StepPlan& plan, uint32_t depth, uint32_t rows);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_STEP_LENGTH_H_
