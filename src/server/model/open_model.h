// Opens a model as its flags say: finds its adapters, draft and encoder, plans the memory, and loads them.
#ifndef KVASIR_SERVER_MODEL_OPEN_MODEL_H_
#define KVASIR_SERVER_MODEL_OPEN_MODEL_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"
#include "io/descriptor.h"
#include "model/encoder/text_encoder.h"
#include "request/adapter.h"
#include "server/model/device_choice.h"
#include "server/model/model_flags.h"

namespace kvasir {

class StageChain;

struct OpenedEncoder {
  std::shared_ptr<WorkerTeam> team;
  std::unique_ptr<TextModel> text;
  std::unique_ptr<TextEncoder> model;
  uint32_t context_tokens = 0;
};

// A model and the file it was read from.
struct OpenedModel {
  std::unique_ptr<ModelSource> source;
  std::unique_ptr<ModelSource> draft_source;  // Null without a draft model.
  std::unique_ptr<LoadedModel> model;
  std::optional<OpenedEncoder> encoder;  // A text encoder, in place of `model`.
  std::vector<Adapter> adapters;         // Those that are not merged, by id.
  std::vector<std::shared_ptr<const TextModel>> adapter_texts;  // As in AdapterPlan::texts.
  MemoryPlan plan;
  DeviceChoice device;
  bool has_large_biases = false;                         // See large_biases.h.
  std::vector<std::unique_ptr<Descriptor>> held_copies;  // Those on network file systems.

  const TextModel& TextOf(const AdapterChoice& choice) const {
    const TextModel* own = choice.adapter ? adapter_texts[choice.adapter->id].get() : nullptr;
    return own != nullptr ? *own : model->text();
  }
};

// What a command needs beyond one sequence of the context's length.
struct OpenNeeds {
  std::optional<uint32_t> max_sequences = 1;  // nullopt: the device's default.
  bool serves = false;  // Further sequences may be suspended, and drafts need rows of logits.
  uint32_t held_prefixes = 0;  // As in LoadedModelOptions.
  uint32_t max_logits_rows = 1;
  std::optional<uint32_t> max_rows;  // The most tokens in one step, if not the device's default.
  bool scores_prompts = false;       // The plan may add rows of logits.
  bool takes_long_steps = false;     // The plan may allow a model with many experts more.
  uint32_t context_tokens = 0;       // Minimum context; 0: the flags and the model decide.
  std::string context_advice;        // Advice for the user if context_tokens do not fit.
  uint32_t least_gpu_context = 0;    // A GPU with room for fewer tokens is refused.
  bool lowers_context = false;       // A --ctx above the model's own is lowered, and not refused.
  uint64_t request_bytes = 0;        // What the requests of clients may take beside the model.
  uint64_t image_request_bytes = 0;  // In addition, if the model gets its encoder.
  uint64_t working_bytes = 0;        // The command's own.
  bool has_stores = false;
  bool stages_packs = false;  // As in StoreFlags.
  bool takes_text_encoder = false;
  uint32_t thread_count = 0;  // Threads that start after the loading, besides those of stores.
  ModelPath draft;            // A draft model on this machine; without a path: none.
  bool own_head = false;      // Without that, the model's draft head is loaded if it has one.
  // Without both, the default draft is loaded if the model gains by it.
  bool default_draft = false;
  // Connects to the stages that compute the later layers. They must outlive the model. Empty: none.
  std::function<StatusOr<StageChain*>()> connect_stages;
  std::vector<uint32_t> stage_layer_counts;  // As in PlanStages.
  // Judges the layout of the KV before the weights are read. Its error ends the opening.
  std::function<Status(const KvLayout&)> check_layout;
  // For a model of a multi-model server: the memory of all models, and a function that waits until
  // the plan has its room there.
  std::optional<MemoryRoom> shared_room;
  std::function<Status(const MemoryPlan&)> reserve;
  // Called at most once, when the file and the flags have passed their checks and weights are read.
  std::function<void()> on_loading;
};

uint64_t WeightCountOf(const GgufFile& file);

// ModelSource::Open for a reader of weights. It waits or fails if the shards are half written.
StatusOr<std::unique_ptr<ModelSource>> OpenWhole(const ModelPath& model,
                                                 const std::string& models_dir);

// Maps and loads the model, with a progress bar on a terminal's standard error when that takes over
// a second. Errors are prefixed with the file's name.
StatusOr<OpenedModel> OpenModel(const ModelFlags& flags, const OpenNeeds& needs);
// The same for a command that answers. If the model or its draft does not load, their earlier versions
// are tried (earlier_versions.h). If none loads, the error is that of the newest.
StatusOr<OpenedModel> OpenModelOrEarlier(const ModelFlags& flags, const OpenNeeds& needs);

struct PlannedModel {
  MemoryPlan plan;
  uint32_t context_tokens = 0;  // 0: the plan's KV cache is too small to start with.
  DeviceChoice device = {};
};
// The plan that OpenModel would follow now. `source` is the opened model of `flags`.
StatusOr<PlannedModel> PlanModel(const ModelFlags& flags, const OpenNeeds& needs,
                                 const ModelSource& source);

struct ExpectedModel {
  uint32_t context_tokens = 0;
  bool has_encoder = false;
  std::string task = {};  // One of kEncoderTasks for a text encoder; otherwise empty.
  uint64_t plan_bytes = 0;
  bool maps_experts = false;
  bool is_compact = false;
};
// What OpenModel would give now, without reading weights. A GPU's memory is not considered, and
// --device auto gives what the CPU would.
StatusOr<ExpectedModel> ExpectModel(const ModelFlags& flags, const OpenNeeds& needs,
                                    const ModelSource& source);

// Writes source.warnings() on standard error.
void PrintWarnings(const ModelSource& source);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_OPEN_MODEL_H_
