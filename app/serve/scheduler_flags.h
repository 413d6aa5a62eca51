// SchedulerFlags: the options of `kvasir serve` for batching.
#ifndef KVASIR_APP_SERVE_SCHEDULER_FLAGS_H_
#define KVASIR_APP_SERVE_SCHEDULER_FLAGS_H_

#include <cstdint>
#include <string>

#include "cli/options.h"
#include "cli/speculation_flag.h"
#include "engine/scheduler/scheduler_options.h"

namespace kvasir {

struct SchedulerFlags {
  uint32_t max_batch = 32;
  uint32_t max_batch_tokens = 512;
  uint32_t batch_wait_ms = 0;
  std::string prefill_chunk = "auto";
  uint32_t step_target_ms = 0;  // 0: not given.
  uint32_t max_queue = 512;
  SpeculationFlag speculate;

  void Register(Options& options);
  SchedulerOptions ToOptions(uint32_t max_logits_rows) const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_SCHEDULER_FLAGS_H_
