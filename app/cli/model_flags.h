// ModelFlags: the options of every command that computes with a model.
#ifndef KVASIR_APP_CLI_MODEL_FLAGS_H_
#define KVASIR_APP_CLI_MODEL_FLAGS_H_

#include <cstdint>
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
  std::string numa = "auto";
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
  Status Fetch(bool with_head = false);
};

// Refuses `flag` with the value `text` when that much memory is more than this machine has: the
// system would grant it now, and kill the program when it is used. Also refuses more than
// `ulimit -v` allows.
Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes);

// Applies --isa and --threads without a model. Returns the number of threads.
StatusOr<int> ApplyMachineFlags(const ModelFlags& flags);

// Starts `thread_count` workers on the nodes that --numa allows. Without --threads, these nodes'
// cores are a limit too. Logs the outcome if the process spans several nodes.
StatusOr<std::unique_ptr<WorkerTeam>> StartTeam(const ModelFlags& flags, int thread_count);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_MODEL_FLAGS_H_
