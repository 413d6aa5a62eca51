// Estimates the prefill time that a prompt's cached tokens have saved. Thread: a pure function.
#ifndef KVASIR_API_GENERATE_SAVED_TIME_H_
#define KVASIR_API_GENERATE_SAVED_TIME_H_

#include "base/clock.h"
#include "engine/scheduler/step_cost.h"
#include "request/request.h"

namespace kvasir {

// `macs_per_us` is the engine's current rate, and `prompt` the summary of one prompt.
TimeUs EstimateSavedUs(const StepCost::Options& model, double macs_per_us,
                       const RequestSummary& prompt);

}  // namespace kvasir

#endif  // KVASIR_API_GENERATE_SAVED_TIME_H_
