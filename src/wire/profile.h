// What a router learns of a server's models from GET /v1/models. Values.
//
// If a router asks, the member "kvasir" has a profile: that of the list for a single model, and that
// of each entry for a parent.
#ifndef KVASIR_WIRE_PROFILE_H_
#define KVASIR_WIRE_PROFILE_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/json.h"

namespace kvasir {

struct ServerProfile {
  struct Store {
    std::string kind;     // "host", "disk" or "remote".
    std::string address;  // Empty unless it is remote.
    bool works = false;
    std::string problem;
  };

  // Equal for servers whose KV has the same names and bytes. Empty: the server has no profile.
  std::string weights;
  std::string answers;    // AnswersTag.
  std::string store_key;  // These two are as in ServedModel.
  std::string remote_store;
  std::vector<Store> stores;  // One for each node.
};

Json ProfileJson(const ServerProfile& profile);
// For GET /health. A problem names addresses and paths, which are not for clients without a key.
std::string HealthOfStore(const std::string& problem, bool has_key);

// An adapter that is listed as a model.
struct NamedAdapter {
  std::string name;
  bool is_activated = false;
  std::string tag = {};  // These two are as in ModelState.
  bool has_failed = false;

  // Turns the entry of its base into its own.
  Json EntryFrom(Json base) const;
};

struct ModelState {
  std::string name;
  std::string task;         // "embed", "rerank" or "classify" for a text encoder; otherwise empty.
  std::string kv_owner;     // For an activated adapter, the base whose KV it uses; otherwise empty.
  std::string adapter_tag;  // Covers an adapter's weights, invocation and text. Empty: not known.
  bool has_failed = false;  // It could not be loaded.
  uint64_t context_tokens = 0;  // 0: not known.
  bool sees_images = false;
  bool is_loaded = true;
  bool sleeps = false;      // It is neither loaded nor loading.
  bool needs_swap = false;  // Loading it would unload another model.
  bool has_parent = false;  // A parent loads it.
  bool is_untried = false;  // Its parent has never loaded it, and so lacks its profile.
  ServerProfile profile;
  std::string default_sampling;  // That member of its entry, as JSON; empty if it has none.
};

// NAME and NAME:latest are one model, as they are to Ollama, unless both are served. Gives the other one.
std::string OtherSpelling(std::string_view name);
// Whether two names are equal without Ollama's default registry, namespace and tag. For one of Ollama's
// own models, letter case does not count either.
bool IsSameModelName(std::string_view a, std::string_view b, bool is_ollamas);

// The ModelState::task of the models that a route prefers.
std::string TaskOfPath(std::string_view path);

// The member "architecture" of an entry, as llama-server has it.
Json ArchitectureJson(bool sees_images);

// Members that are missing or wrong stay empty. REQUIRES: `list` and its `entry` are objects.
ModelState ReadModelState(const Json& list, const Json& entry);

}  // namespace kvasir

#endif  // KVASIR_WIRE_PROFILE_H_
