// The memory plan of a server with stages, which are processes that compute some of its layers. The
// plan gives each machine a range of layers, and sets the size of the KV cache.
//
// Each machine's memory is planned for its range as that of a single server (PlanMemory). All
// machines hold a slice of every block, so the cache is the largest one that fits on all of them.
//
// Call SurveyStages once, then PlanStages, and then StageChain::Assign with the plan's ranges.
// PlanStages sends nothing, so it may be tried again with other needs.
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
  MemoryPlan server;               // For the server's own machine.
  std::string text;                // For the log.
};

// The input of the plan: what the layers need, and what the machines have.
struct StageSurvey {
  ModelConfig config;
  std::vector<LayerNeeds> layers;  // One entry for each layer of the model.
  // These three have an entry for the server, and then one for each stage.
  std::vector<uint32_t> layer_counts;     // From --stage-layers; empty if the plan chooses them.
  std::vector<std::string> names;         // For messages.
  std::vector<MachineCapacity> machines;  // The server's memory is missing; PlanStages is given it.
};

// Asks the stages for their memory and speed. `commit` is the model's revision on a hub, or empty.
// `layer_counts` has the number of layers for the server and then for each stage, or is empty if
// the plan should choose them. An error names the machine that has another model.
// REQUIRES: options.team is set, and options.loading can read `file`.
StatusOr<StageSurvey> SurveyStages(StageChain& chain, const GgufFile& file,
                                   const std::string& commit, const LoadedModelOptions& options,
                                   std::span<const uint32_t> layer_counts);

// `needs` are those of the whole model on one machine, and `room` is the server's memory. Some
// vision models add image embeddings after each of their first `image_layer_count` layers; it is 0
// for other models. Only the server has those embeddings, so it gets at least these layers. An
// error names the machine that has too little memory.
StatusOr<StagedPlan> PlanStages(const StageSurvey& survey, const MemoryNeeds& needs,
                                const MemoryRoom& room, uint32_t image_layer_count);

}  // namespace kvasir

#endif  // KVASIR_STAGES_PLAN_H_
