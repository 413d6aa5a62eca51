// ParentLink: a server's side of the connection to the `kvasir serve` that has started it
// (wire/child_process.h). Thread: any.
#ifndef KVASIR_SERVER_PARENT_LINK_H_
#define KVASIR_SERVER_PARENT_LINK_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "door/savings.h"
#include "engine/loading/memory_plan.h"
#include "server/server_config.h"
#include "store/kv_erasure.h"

namespace kvasir {

// What a parent tells the server of one model.
struct ParentLink {
  ServerConfig config;
  std::string pass = {};      // Requests without it are refused.
  uint64_t memory_bytes = 0;  // For all servers of the parent.
  uint32_t sharers = 1;       // So many of them should fit at a time.
  uint16_t shelf_port = 0;    // For LinkToShelf. 0: the server keeps its own responses.
  bool has_keys = false;
  std::optional<KvClearOrder> clear = {};  // If set, the process only erases this KV.
  bool finishes_clears = false;            // If so, it only finishes the pending clears.

  // nullopt unless this process is such a server. From now on it ends with its parent, and downloads
  // nothing. REQUIRES: no other thread runs yet.
  static std::optional<ParentLink> OfThisProcess();

  MemoryRoom room() const {
    return {.available_bytes = memory_bytes, .capacity_bytes = memory_bytes, .sharers = sharers};
  }
  // Waits until the parent has made room. Fails if the model would not fit even alone.
  Status Reserve(const MemoryPlan& plan) const;
  void SayReady(const MemoryPlan& plan) const;
  // Waits if the parent is behind with reading, so that no request is left out of its totals.
  static void SayEnded(const EndedRequest& request);
  static void SayStatus(const PromptStatus& status);
  static void SayMissed(const std::string& place);
  static void SayError(const Status& status);
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_LINK_H_
