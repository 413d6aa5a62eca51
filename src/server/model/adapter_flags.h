// AdapterFlags: the options about LoRA adapters that are not merged (docs/ADAPTERS.md).
#ifndef KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_
#define KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "wire/profile.h"

namespace kvasir {

struct AdapterPath {
  std::string name;  // These three are as in Adapter.
  std::string typed;
  bool is_default = false;
  // The others are set when it is fetched.
  std::string path = {};         // A PEFT folder or a GGUF file on this machine.
  std::string base_config = {};  // For a folder, the path of its base's config.json.
  bool is_activated = false;
};

// A value of --lora-modules: NAME=PATH, or vLLM's JSON object with "name" and "path".
StatusOr<AdapterPath> ParseLoraModule(const std::string& text);

// False if `path` is no PEFT folder or GGUF adapter on this machine.
bool IsActivatedAdapter(const std::string& path);

struct AdapterFlags {
  std::vector<std::string> modules;  // REQUIRES: ParseLoraModule accepts each.
  bool init_without_apply = false;
  // By id: those of --lora that are not merged, and then `modules`. FetchWithAdapters sets them.
  std::vector<AdapterPath> fetched;

  // The kind of a remote adapter is known only after the fetch.
  std::vector<NamedAdapter> Named() const;
  // Refuses a name that occurs twice, also among `model_names`.
  Status CheckNames(std::vector<std::string> model_names) const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_
