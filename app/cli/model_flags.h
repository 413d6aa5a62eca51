// ModelFlags: the options of every command that computes with a model, and opening it as they say.
#ifndef KVASIR_APP_CLI_MODEL_FLAGS_H_
#define KVASIR_APP_CLI_MODEL_FLAGS_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "cli/encoder_flags.h"
#include "cli/options.h"
#include "engine/loaded_model.h"
#include "hub/model_source.h"

namespace kvasir {

// --device NAME. DeviceFromName is nullopt for the CPU.
void AddDevice(Options& options, std::string* name);
std::optional<gpu::DeviceKind> DeviceFromName(std::string_view name);

// What is wrong with the value of --kv-evict; empty: nothing.
std::string KvEvictProblem(const std::string& text);

// `path` is what the user typed, until FetchModel.
struct ModelFlags : ModelPath {
  std::string models_dir;
  std::string device = "cpu";
  int threads = 0;  // 0: by the cores and the model.
  std::string isa;  // Empty: the best this CPU has.
  uint32_t context_tokens = 0;
  uint32_t least_context = 1;
  const char* context_help = "Context length in tokens (default: the model's)";
  std::string cache_weights;  // A folder; empty: repacked weights are not kept.
  std::string kv_memory;
  std::string kv_type = "f16";
  std::string kv_evict = "gdsf";
  std::string kv_strategy = "paged";
  EncoderFlags encoder_flags;  // Commands that read images register these too.

  void Register(Options& options);
  // FetchModelToLoad, together with the encoder.
  Status Fetch();
};

// A model and the file it was read from.
struct OpenedModel {
  std::unique_ptr<ModelSource> source;
  std::unique_ptr<ModelSource> draft_source;  // Null without a draft model.
  std::unique_ptr<LoadedModel> model;
};

// The memory that a model wants, before it is loaded.
struct MemoryWish {
  uint64_t weight_bytes = 0;  // With those of its encoder and draft.
  uint64_t least_kv_bytes = 0;
  uint64_t usual_kv_bytes = 0;  // For one long conversation.
  uint64_t most_kv_bytes = 0;
};

// What a command needs beyond one sequence of the context's length.
struct OpenNeeds {
  uint32_t max_sequences = 1;
  uint32_t held_prefixes = 0;  // As in LoadedModelOptions.
  uint32_t max_logits_rows = 1;
  uint32_t max_rows = StepLimits().max_rows;  // The most tokens in one step.
  uint32_t context_tokens = 0;                // Minimum context; 0: the flags and the model decide.
  std::string context_advice;                 // Advice for the user if context_tokens do not fit.
  uint64_t request_bytes = 0;  // What the requests of clients may take beside the model.
  uint64_t request_bytes_with_images = 0;  // The same if the model gets its encoder.
  ModelPath draft;                         // A draft model on this machine; without a path: none.
  bool own_head = false;          // Without that, the model's draft head is loaded if it has one.
  bool reads_all_logits = false;  // So a sketch of the output head is of no use.
  // Judges the layout of the KV before the weights are read. Its error ends the opening.
  std::function<Status(const KvLayout&)> check_layout;
  // Called before the weights are read. Returns the limit for the default KV memory, once there is room for it.
  std::function<StatusOr<uint64_t>(const MemoryWish&)> reserve;
  // Called at most once, when the file and the flags have passed their checks and weights are read.
  std::function<void()> on_loading;
};

// Bytes that can be had without swapping, as the system estimates them.
uint64_t AvailableMemoryBytes();

// Refuses `flag` with the value `text` when that much memory is more than this machine has: the
// system would grant it now, and kill the program when it is used. Also refuses more than
// `ulimit -v` allows.
Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes);

// Maps and loads the model, with a progress bar on a terminal's standard error when that takes over
// a second. Errors are prefixed with the file's name.
StatusOr<OpenedModel> OpenModel(const ModelFlags& flags, const OpenNeeds& needs);

// Applies --isa and --threads without a model. Returns the number of threads.
StatusOr<int> ApplyMachineFlags(const ModelFlags& flags);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_MODEL_FLAGS_H_
