// Assembles the engine of a loaded model, for all commands. Thread: the one that owns the model.
#ifndef KVASIR_ENGINE_LOADING_ASSEMBLY_H_
#define KVASIR_ENGINE_LOADING_ASSEMBLY_H_

#include <memory>
#include <vector>

#include "engine/engine.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"

namespace kvasir {

// The largest steps that `runner` allows.
SchedulerOptions SchedulerFor(const ModelRunner& runner);

// With the model's draft and encoder. If the plan chose the KV budget, the cache follows the machine's
// available memory. The model, the stores and the clock must outlive the engine.
std::unique_ptr<Engine> AssembleEngine(LoadedModel& model, const MemoryPlan& plan,
                                       const SchedulerOptions& scheduler,
                                       std::vector<BlockStore*> stores,
                                       std::shared_ptr<BlockBuffers> buffers, const Clock& clock);

// For benchmarks: only a runner and a cache, which need not be the model's own.
std::unique_ptr<Engine> AssembleBareEngine(const LoadedModel& model, ModelRunner& runner,
                                           KvCache& kv, const SchedulerOptions& scheduler,
                                           const Clock& clock);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_ASSEMBLY_H_
