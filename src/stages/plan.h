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
#include "stages/ranges.h"

namespace kvasir {

struct StagedPlan {
  std::vector<LayerRange> ranges;  // The server's, and then those of the stages.
  uint64_t kv_bytes = 0;           // On all machines together.
  MemoryPlan server;
  std::string text;  // For the log.
};

// What the plan is made for.
struct StageSurvey {
  ModelConfig config;
  std::vector<LayerNeeds> layers;
  std::vector<uint32_t> layer_counts;  // One for each process, or empty if the plan chooses them.
  std::vector<std::string> names;      // These two for the server, and then for the stages.
  std::vector<StageRoom> machines;     // With their speeds, and the memory of the stages.
};

// Asks the stages for their memory and speed. `commit` is that of the model, or empty.
// An error names the machine that has another model.
// REQUIRES: options.team is set, and options.loading can read `file`.
StatusOr<StageSurvey> SurveyStages(StageChain& chain, const GgufFile& file,
                                   const std::string& commit, const LoadedModelOptions& options,
                                   std::span<const uint32_t> layer_counts);

// `needs` are those of the whole model on one machine, and `room` is the server's. The server gets the
// layers to which images add rows. An error names the machine that has too little memory.
StatusOr<StagedPlan> PlanStages(const StageSurvey& survey, const MemoryNeeds& needs,
                                const MemoryRoom& room, uint32_t image_layer_count);

}  // namespace kvasir

#endif  // KVASIR_STAGES_PLAN_H_
