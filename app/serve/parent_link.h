// ParentLink: a server's side of the connection to the `kvasir serve` that has started it
// (wire/child_process.h). Thread: any.
#ifndef KVASIR_APP_SERVE_PARENT_LINK_H_
#define KVASIR_APP_SERVE_PARENT_LINK_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "engine/memory_plan.h"

namespace kvasir {

// What a parent tells the server of one model.
struct ParentLink {
  std::vector<std::string> arguments = {};  // The parent's own command line.
  std::string typed;                        // The model, as the operator has named it.
  std::string model;                        // The same, or its file if it is a URL.
  std::vector<std::string> names;
  uint32_t port = 0;
  std::string pass = {};       // Requests without it are refused.
  uint64_t memory_bytes = 0;   // For all servers of the parent.
  uint32_t sharers = 1;        // So many of them should fit at a time.
  std::string responses = {};  // For LinkToShelf. Empty: the server keeps its own responses.
  bool has_keys = false;
  size_t places = 0;  // The requests that the server runs and queues.
  // The texts that the parent has read at its start, so that a later edit breaks no model.
  std::string settings = {};
  std::map<std::string, std::string> files = {};  // By path.
  std::vector<std::string> erased_salts = {};     // Not empty: the process only erases their KV.

  std::string Text() const;
  // nullopt unless this process is such a server. From now on it ends with its parent, and downloads
  // nothing. REQUIRES: no other thread runs yet.
  static std::optional<ParentLink> OfThisProcess();

  MemoryRoom room() const {
    return {.available_bytes = memory_bytes, .capacity_bytes = memory_bytes, .sharers = sharers};
  }
  // Waits until the parent has made room. Fails if the model would not fit even alone.
  Status Reserve(const MemoryPlan& plan) const;
  void SayReady(const MemoryPlan& plan) const;
  static void SayMissed(const std::string& place);
  static void SayError(const Status& status);
};

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_PARENT_LINK_H_
