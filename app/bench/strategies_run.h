// StrategyRun: one scripted load through the real engine with one KV strategy and type.
//
// Engine and clients share one thread: the engine makes a step, then each client reads what has
// come for it and, when its request is over, sends the next one of the script at once. The
// scheduler's clock counts steps, and the rows of prompts in a step are fixed, so that nothing it
// decides depends on how fast the machine is: counts repeat exactly, only times do not.
// Thread: one at a time.
#ifndef KVASIR_APP_BENCH_STRATEGIES_RUN_H_
#define KVASIR_APP_BENCH_STRATEGIES_RUN_H_

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "bench/load_run.h"
#include "bench/strategies_load.h"
#include "engine/loading/loaded_model.h"
#include "engine/scheduler/scheduler_options.h"
#include "request/scheduler_counters.h"

namespace kvasir {

struct StrategyRunOptions {
  KvStrategy strategy = KvStrategy::kPaged;
  KvTypes types;
  KvEvict evict = KvEvict::kGdsf;
  uint64_t budget_bytes = 0;
  uint32_t context_tokens = 0;
  uint32_t prefill_rows = 128;  // The most prompt rows in a step beside running answers.
};

// The end of one step.
struct StrategySample {
  double end_s = 0.0;  // After the start of the load.
  uint32_t running = 0;
  uint32_t waiting = 0;
  KvUsage usage;
};

struct StrategyOutcome {
  LoadResult load;                      // Records by request number.
  std::vector<std::string> answers;     // By request number.
  std::vector<StrategySample> samples;  // By step.
  SchedulerCounters scheduler;
  KvCounters kv;
  LockWaits lock_waits;  // The engine thread's waits for locks.
  uint64_t bytes_per_token = 0;
  bool interrupted = false;  // If true, the requests that were in flight are missing.
};

// The smallest budget with which the load can finish.
uint64_t LeastBudget(LoadedModel& model, const ScriptedLoad& load,
                     const StrategyRunOptions& options);

// `weights` and text come from `model`; its own runner and cache are left alone. `progress` gets
// the share of the load that is done after each step and says whether to go on.
// kInvalidArgument: the budget or context cannot hold what the load needs.
StatusOr<StrategyOutcome> RunStrategy(LoadedModel& model, const ScriptedLoad& load,
                                      const StrategyRunOptions& options,
                                      const std::function<bool(double share)>& progress);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_STRATEGIES_RUN_H_
