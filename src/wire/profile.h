// What a router learns about a server's models from GET /v1/models, and the parts of that list which
// both sides must write and read alike.
//
// For a router, the list has an extra member "kvasir" with a ServerProfile. A server with one model puts
// it into the list itself. A "parent", which serves several models and loads them on demand, puts one
// into each model's entry. Thread: values and pure functions.
#ifndef KVASIR_WIRE_PROFILE_H_
#define KVASIR_WIRE_PROFILE_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/json.h"

namespace kvasir {

// Tells a router which servers can share KV, and which can continue each other's answers.
struct ServerProfile {
  // A place to which the server offloads KV.
  struct Store {
    std::string kind;     // "host", "disk" or "remote".
    std::string address;  // Empty unless it is remote.
    bool works = false;
    std::string problem;
  };

  // A digest that is equal on servers whose KV blocks have the same hashes and bytes. It is empty if the
  // server has sent no profile.
  std::string weights;
  // A digest of the weights and of the settings that can change an answer (api/answers_tag.h).
  std::string answers;
  // Servers share KV only if these two are equal: a digest of the key that encrypts stored KV, and the
  // addresses of the remote store. Both may be empty.
  std::string store_key;
  std::string remote_store;
  std::vector<Store> stores;  // A remote store with several nodes has an element for each.
};

// Returns the value of the member "kvasir".
Json ProfileJson(const ServerProfile& profile);
// Returns a store's state for GET /health: "ok", or its problem. A problem names addresses and paths, so
// a client without an API key (`has_key`) learns only that the store fails.
std::string HealthOfStore(const std::string& problem, bool has_key);

// A LoRA adapter that is listed as a model of its own.
struct NamedAdapter {
  std::string name;
  // An activated LoRA (aLoRA) applies only from its invocation tokens on, so it reuses its base's KV.
  bool is_activated = false;
  std::string tag = {};     // The digest in ModelState::adapter_tag.
  bool has_failed = false;  // It could not be loaded.

  // Returns the adapter's entry in the list, given that of its base model.
  Json EntryFrom(Json base) const;
};

// One entry of the list, as a router reads it.
struct ModelState {
  std::string name;
  std::string task;  // "embed", "rerank" or "classify" for a text encoder; otherwise empty.
  // For an activated adapter, the base model whose KV it uses; otherwise empty.
  std::string kv_owner;
  // A digest of an adapter's weights, invocation tokens and text. Empty: not known.
  std::string adapter_tag;
  bool has_failed = false;      // It could not be loaded.
  uint64_t context_tokens = 0;  // 0: not known.
  bool sees_images = false;
  // False while it sleeps or is loading. An entry without a status counts as loaded.
  bool is_loaded = true;
  bool sleeps = false;      // It is neither loaded nor loading.
  bool needs_swap = false;  // Loading it would unload another model.
  bool has_parent = false;  // Its server is a parent, which loads it on demand.
  bool is_untried = false;  // That parent has never loaded it, so its profile is still empty.
  ServerProfile profile;
  // The JSON text of the entry's member "default_sampling"; empty if there is none.
  std::string default_sampling;
};

// As in Ollama, NAME and NAME:latest are one model, unless both are served. Given one of these two
// spellings, returns the other.
std::string OtherSpelling(std::string_view name);
// Whether two names are equal apart from Ollama's defaults, as in registry.ollama.ai/library/NAME:latest.
// If the model comes from Ollama's folders (`is_ollamas`), letter case is ignored too.
bool IsSameModelName(std::string_view a, std::string_view b, bool is_ollamas);

// Returns the ModelState::task that suits a request's path, such as "embed" for /v1/embeddings. It is
// empty for other paths, such as those of chats.
std::string TaskOfPath(std::string_view path);

// Returns the member "architecture" of an entry, which lists the modalities as llama-server does.
Json ArchitectureJson(bool sees_images);

// Reads one `entry` of the `list`, which is the whole reply and may have the profile. Members that
// are missing or wrong keep their defaults.
// REQUIRES: `list` and `entry` are objects.
ModelState ReadModelState(const Json& list, const Json& entry);

}  // namespace kvasir

#endif  // KVASIR_WIRE_PROFILE_H_
