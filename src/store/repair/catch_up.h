// CatchUp: whether a node has the tombstones that were confirmed while it was away (docs/dev/REPAIR.md).
//
// An erasure succeeds once all nodes in force have it. So a node is *current* while it stays in force.
// After an absence it withholds its older data, until it has fetched the tombstones of one current
// node, or of all nodes that may have any. There is no I/O here, and times are Unix times. Thread: one.
#ifndef KVASIR_STORE_REPAIR_CATCH_UP_H_
#define KVASIR_STORE_REPAIR_CATCH_UP_H_

#include <optional>
#include <set>
#include <string>
#include <utility>

#include "store/node/node_blocks.h"
#include "store/placement.h"

namespace kvasir {

class CatchUp {
 public:
  // What one round of fetching has achieved. Only peers that follow the same map or a later one count.
  struct Round {
    uint64_t current_epoch = 0;  // The latest one among those peers.
    bool has_all_peers = true;
    std::set<std::string> drained;  // These nodes have handed their tombstones over.
  };

  // `current_epoch` is that of the node's previous process, or 0.
  CatchUp(std::string address, uint64_t current_epoch, TimeUs now)
      : address_(std::move(address)),
        standing_{.current_epoch = current_epoch, .withholds_before = now} {}

  void NoteMap(const StoreMap& map, TimeUs now);
  void NoteRound(const StoreMap& map, const Round& round, TimeUs now);  // REQUIRES: is_behind().

  const NodeStanding& standing() const { return standing_; }
  bool is_behind() const { return standing_.withholds_before != 0; }

 private:
  const std::string address_;
  NodeStanding standing_;
  bool is_in_force_ = false;
  bool is_listed_ = false;               // In force or draining.
  std::optional<uint64_t> first_epoch_;  // That of its latest term within this process.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_CATCH_UP_H_
