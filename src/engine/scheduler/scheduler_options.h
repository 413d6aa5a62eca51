// SchedulerOptions: the limits and targets that admission and the planning of steps follow.
#ifndef KVASIR_ENGINE_SCHEDULER_SCHEDULER_OPTIONS_H_
#define KVASIR_ENGINE_SCHEDULER_SCHEDULER_OPTIONS_H_

#include <algorithm>
#include <cstdint>

#include "base/clock.h"
#include "engine/draft/speculation.h"

namespace kvasir {

// So many sequences may keep their KV while other keys have their places.
inline uint32_t MaxSuspended(uint32_t max_batch) { return std::max(8U, max_batch); }

struct SchedulerOptions {
  uint32_t max_batch = 32;          // Running sequences.
  uint32_t max_batch_tokens = 512;  // The most rows in a usual step.
  uint32_t max_logits_rows = 64;    // The most rows of a step that compute logits for sampling.
  uint32_t scoring_rows = 0;        // The runner's further rows of logits, which only prompts use.
  uint32_t max_queue = 512;         // Waiting sequences; beyond that Submit refuses.
  uint32_t prefill_chunk = 0;       // Prompt rows in a step with running streams; 0: by cost.
  TimeUs step_target_us = 80'000;   // The time limit of a paced step (step_planner.h).
  // The length of a background request's step, for which a client's request may have to wait.
  TimeUs background_step_us = 50'000;
  bool always_keep_pace = false;  // If false, steps are paced only beside a long prompt.
  double min_speed = 0;           // The goal for each chat in tokens/s (speed_goal.h); 0: none.
  TimeUs ageing_us = 5'000'000;   // Waiting this long is worth one level of priority.
  TimeUs batch_wait_us = 0;       // When nothing runs: wait this long for more requests.
  TimeUs store_wait_us = 0;       // Stores may take this much longer than computing.
  Speculation speculate = Speculation::kOff;
  bool whole_images = false;  // A step must not end inside an image. The engine sets it.
  // A step without streams may exceed max_batch_tokens up to this, if it takes at most long_step_us.
  uint32_t long_step_tokens = 0;
  TimeUs long_step_us = 2'000'000;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_SCHEDULER_OPTIONS_H_
