// AdapterFlags: the options about LoRA adapters that are not merged (docs/ADAPTERS.md).
#ifndef KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_
#define KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "wire/profile.h"

namespace kvasir {

struct AdapterPath {
  std::string name;  // These four are as in Adapter.
  std::string typed;
  bool is_default = false;
  float scale = 1.0f;
  // The others are set when it is fetched.
  std::string path = {};  // A PEFT folder or a GGUF file on this machine.
  bool is_folder = false;
  bool is_activated = false;
  std::string problem = {};  // As in Adapter.
  std::string tag = {};      // Adapter::Tag, once a parent has read the adapter.

  // For the beginning of a message.
  std::string Shown() const { return name.empty() ? typed : name + "=" + typed; }
};

// A value of --lora-modules: NAME=PATH, or vLLM's JSON object with "name" and "path".
StatusOr<AdapterPath> ParseLoraModule(const std::string& text);

// A value of llama-server's --lora-scaled: PATH:SCALE, or several with commas between them.
StatusOr<std::vector<AdapterPath>> ParseScaledLoras(const std::string& text);

// False if `path` is no PEFT folder or GGUF adapter on this machine.
bool IsActivatedAdapter(const std::string& path);

struct AdapterFlags {
  std::vector<std::string> modules;  // REQUIRES: ParseLoraModule accepts each.
  std::vector<std::string> scaled;   // REQUIRES: ParseScaledLoras accepts each.
  bool init_without_apply = false;
  // An adapter that cannot be loaded gets a problem, and the model starts without it.
  bool fail_alone = false;
  // By id: those of --lora that are not merged, `scaled`, `modules`, and Ollama's ADAPTER.
  // FetchWithAdapters sets them.
  std::vector<AdapterPath> fetched;

  // The kind of a remote adapter is known only after the fetch.
  std::vector<NamedAdapter> Named() const;
  // Refuses a name that occurs twice, also among `model_names`.
  Status CheckNames(std::vector<std::string> model_names) const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_ADAPTER_FLAGS_H_
