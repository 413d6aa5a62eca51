#include "engine/scheduler/lone_stream_cost.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr double kNewestStepWeight = 0.2;
// A step that a neighbour disturbed counts for at most so many times its prediction.
constexpr double kMaxDisturbance = 2.0;
// A time is doubted after so many steps, and then nears the trend within about as many. That is a few
// seconds, in which a trial loses a small part of one step.
constexpr uint64_t kTrustedSteps = 32;

}  // namespace

void LoneStreamCost::Observe(uint32_t rows, TimeUs elapsed_us) {
  KV_CHECK(1 <= rows && rows <= kMaxRows);
  if (elapsed_us <= 0 || (rows > 1 && !is_measured())) return;
  auto elapsed = static_cast<double>(elapsed_us);
  if (is_measured()) elapsed = std::min(elapsed, kMaxDisturbance * Predict(rows));
  double& own_us = time_us_[rows];
  if (own_us == 0 || IsDoubted(rows)) {
    own_us = elapsed;
  } else if (measured_at_[rows] == step_count_) {
    const double change = 1 + kNewestStepWeight * (elapsed / own_us - 1);
    for (double& time_us : time_us_) time_us *= change;
  } else {
    own_us += kNewestStepWeight * (elapsed - own_us);
  }
  ++step_count_;
  measured_at_[rows] = step_count_;
  for (uint32_t other = 2; other <= kMaxRows; ++other) {
    if (!IsDoubted(other)) continue;
    double& time_us = time_us_[other];
    time_us -= std::max(0.0, time_us - TrendAt(other)) / kTrustedSteps;
  }
}

double LoneStreamCost::Predict(uint32_t rows) const {
  KV_CHECK(is_measured() && 1 <= rows && rows <= kMaxRows);
  return time_us_[rows] > 0 ? time_us_[rows] : TrendAt(rows);
}

// The step without guesses needs no doubt, because GrantDrafts has it measured regularly.
bool LoneStreamCost::IsDoubted(uint32_t rows) const {
  return rows > 1 && step_count_ - measured_at_[rows] >= kTrustedSteps;
}

double LoneStreamCost::TrendAt(uint32_t rows) const {
  uint32_t below = rows - 1;
  while (time_us_[below] == 0) --below;
  const double row_us = below == 1 ? assumed_row_share_ * time_us_[1]
                                   : std::max(0.0, time_us_[below] - time_us_[1]) / (below - 1);
  return time_us_[below] + row_us * (rows - below);
}

}  // namespace kvasir
