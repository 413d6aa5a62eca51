// The memory plan of a server with stages: the ranges of layers, and the size of the KV cache.
//
// Each machine gets the usual plan for its range. The cache is the largest that all of them hold.
// Thread: one at a time.
#ifndef KVASIR_STAGES_PLAN_H_
#define KVASIR_STAGES_PLAN_H_

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"
#include "stages/chain.h"

namespace kvasir {

struct StagedPlan {
  std::vector<LayerRange> ranges;  // The server's, and then those of the stages.
  uint64_t kv_bytes = 0;           // On all machines together.
  MemoryPlan server;
  std::string text;  // For the log.
};

// Asks the stages for their memory and speed. `needs` are those of the whole model on one machine,
// and `room` is the server's. `layer_counts` has one count for each process, or is empty.
// An error names the machine that has another model or too little memory.
// REQUIRES: options.team is set, and options.loading can read `file`.
StatusOr<StagedPlan> PlanStages(StageChain& chain, const GgufFile& file,
                                const LoadedModelOptions& options, const MemoryNeeds& needs,
                                const MemoryRoom& room, std::span<const uint32_t> layer_counts);

}  // namespace kvasir

#endif  // KVASIR_STAGES_PLAN_H_
