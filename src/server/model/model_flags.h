// ModelFlags: the options of every command that computes with a model.
#ifndef KVASIR_SERVER_MODEL_MODEL_FLAGS_H_
#define KVASIR_SERVER_MODEL_MODEL_FLAGS_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "base/worker_team.h"
#include "engine/loading/loaded_model.h"
#include "hub/model_source.h"
#include "server/flags/option_values.h"
#include "server/model/adapter_flags.h"
#include "server/model/encoder_flags.h"

namespace kvasir {

struct ModelSettings {
  std::string models_dir;
  std::string device;  // Empty: it was not given, so the CPU computes.
  int threads = 0;     // 0: by the cores and the model.
  std::string isa;     // Empty: the best this CPU has.
  std::string numa = "auto";
  uint32_t context_tokens = 0;
  std::string cache_weights;     // A folder, "off", or empty for the default.
  std::string available_memory;  // Empty: it is measured.
  std::string kv_memory;
  bool fast = false;
  std::string kv_type;  // Empty: as `fast` says.
  std::string kv_evict = "gdsf";
  std::string kv_strategy = "paged";
  std::string pooling;
  EncoderFlags encoder_flags;  // Commands that read images register these too.
  AdapterFlags adapters;
  bool is_staged = false;  // This process holds only some layers, so the model need not fit here.

  // The size of --available-memory, or else `measured`.
  uint64_t StatedBytesOr(uint64_t measured) const {
    return ParseByteSize(available_memory).value_or(measured);
  }
  // The GPU that `device` names, or may choose.
  std::optional<gpu::DeviceKind> gpu() const;
  StatusOr<KvTypes> kv_types() const {
    return ParseKvTypes(!kv_type.empty() ? kv_type : fast ? "r8" : "f16");
  }
  KvStrategy strategy() const {
    return KvStrategyFromName(kv_strategy).value_or(KvStrategy::kPaged);
  }
};
// `path` is what the user typed, until the model is fetched.
struct ModelFlags : ModelPath, ModelSettings {};

// Refuses `flag` with the value `text` when that much memory is more than this machine has: the
// system would grant it now, and kill the program when it is used. Also refuses more than
// `ulimit -v` allows.
Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes);

// Refuses a --pooling that the model does not have.
Status CheckPooling(const ModelFlags& flags, const VectorSettings& vectors);

// Applies --isa and --threads without a model. Returns the number of threads.
StatusOr<int> ApplyMachineFlags(const ModelFlags& flags);

// Starts `thread_count` workers on the nodes that --numa allows. Without --threads, these nodes'
// cores are a limit too. Logs the outcome if the process spans several nodes.
StatusOr<std::unique_ptr<WorkerTeam>> StartTeam(const ModelFlags& flags, int thread_count);

// `models_dir`, or the default folder if it is empty.
std::string ModelsFolder(const std::string& models_dir);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_MODEL_FLAGS_H_
