// EngineCosts: how long the steps of an engine take, and how much memory its KV needs.
//
// The time of a step has two parts. One depends on the number of rows (tokens that are computed). The other
// is the attention of each sequence: the time to multiply each row with all tokens before it, or the
// time to read the KV of these tokens once, whichever is longer.
// Thread: a value; const methods only.
#ifndef KVASIR_SIM_ENGINE_COSTS_H_
#define KVASIR_SIM_ENGINE_COSTS_H_

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "engine/scheduler/step_cost.h"
#include "model/batch.h"

namespace kvasir {

struct EngineCosts {
  struct Point {
    double rows = 0;
    double us = 0;
  };
  std::string about;  // What it describes, for people.
  bool estimated = false;
  std::vector<Point> steps;  // Times without attention. At least two points; rows and times grow.
  double us_per_pair = 0;    // To multiply a row with a token before it.
  double us_per_read_token = 0;  // To read the KV of a token.
  uint32_t kv_bytes_per_token = 0;

  // Interpolated between the points, and extrapolated after the last one. Constant before the first.
  double RowsUs(double rows) const;
  double StepUs(const Batch& batch) const;
  // What the engine's scheduler is told about the machine at the start.
  StepCost::Options ForScheduler() const;
};

// From the output of `kvasir bench model --json`. kInvalidArgument, naming what is missing.
StatusOr<EngineCosts> MeasuredCosts(std::string_view json);

// From the data sheet of a GPU and the size of a model: "h100:llama-8b", or "8xa100:llama-70b" for
// eight GPUs that compute each step together. kInvalidArgument, naming what exists.
StatusOr<EngineCosts> EstimatedCosts(std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_SIM_ENGINE_COSTS_H_
