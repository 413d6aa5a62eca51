#include "api/generate/saved_time.h"

#include <algorithm>
#include <cstdint>

namespace kvasir {
namespace {

// A step with fewer rows is limited by memory bandwidth, and takes about as long as one with so many.
constexpr uint32_t kBandwidthBoundRows = 16;

}  // namespace

TimeUs EstimateSavedUs(const StepCost::Options& model, double macs_per_us,
                       const RequestSummary& prompt) {
  const uint32_t cached = prompt.cached_tokens;
  if (cached == 0) return 0;
  const StepCost cost(model);
  // After a restart, all prompts may be hits, so that no step is large enough to replace the initial
  // guess. The prompt's own prefill then tells the rate. It can only lower the estimate, because it may
  // include one-time costs such as page faults.
  if (macs_per_us == model.initial_macs_per_us && prompt.prefill_us > 0) {
    const uint32_t rows = std::max(prompt.prompt_tokens - cached, kBandwidthBoundRows);
    macs_per_us =
        std::max(macs_per_us, cost.Work(rows, cached) / static_cast<double>(prompt.prefill_us));
  }
  // An engine that has not published its rate yet reports 0.
  return macs_per_us > 0 ? static_cast<TimeUs>(cost.Work(cached, 0) / macs_per_us) : 0;
}

}  // namespace kvasir
