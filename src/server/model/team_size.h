// TeamSize: how many workers a model gets, and how much scratch memory they may take from its KV.
//
// The reference is the memory plan for two workers. A larger team keeps three quarters of its KV.
// Thread: pure functions.
#ifndef KVASIR_SERVER_MODEL_TEAM_SIZE_H_
#define KVASIR_SERVER_MODEL_TEAM_SIZE_H_

#include <cstdint>
#include <functional>

#include "base/status.h"
#include "engine/loading/memory_plan.h"
#include "model/runner.h"

namespace kvasir {

struct TeamSize {
  int worker_count = 1;
  uint64_t attention_bytes = StepLimits().team_attention_bytes;
};

// Gives up scratch memory first, and then workers, if `may_shrink`. Errors are those of `plan_for`.
StatusOr<TeamSize> FitTeamToMemory(int worker_count, bool may_shrink,
                                   const std::function<StatusOr<MemoryPlan>(TeamSize)>& plan_for);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_TEAM_SIZE_H_
