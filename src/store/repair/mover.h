// Mover: moves the KV blocks of one storage node to the nodes of its cluster that should have them.
//
// That restores lost replicas, rebalances the cluster, and *drains* a node that is to leave. The
// cluster's *map* lists its nodes, and each version of it has a number, the *epoch*. The mover has
// two tasks:
//
// - It fetches the other nodes' *tombstones*, which record erasures, so that no erased block
//   returns.
// - It makes *passes* through the node's blocks (pass.h), whenever PassSchedule asks for one.
//
// Thread: one; any may call numbers(). Design: docs/dev/REPAIR.md.
#ifndef KVASIR_STORE_REPAIR_MOVER_H_
#define KVASIR_STORE_REPAIR_MOVER_H_

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/growing_pause.h"
#include "base/mutex.h"
#include "base/unix_time.h"
#include "store/repair/catch_up.h"
#include "store/repair/pass.h"
#include "store/repair/pass_schedule.h"

namespace kvasir {

struct MoverNumbers {
  uint64_t settled_epoch = 0;  // The map's epoch if more passes would change nothing; otherwise 0.
  uint64_t current_epoch = 0;  // The node has every tombstone that was confirmed up to this epoch.
  PassCounts blocks;           // From the last whole pass.
  uint64_t unvisited_blocks = 0;  // The blocks that the running pass has not reached yet.
  uint64_t sent_bytes = 0;        // Since the start.
  std::string problem;            // Why a peer has failed in the last pass; empty if none has.
};

class Mover {
 public:
  struct Options {
    std::string address;  // This node's, as in the map.
    StoreAccess access;
    std::function<void(const std::string& line)> log;
    uint64_t current_epoch = 0;  // From the MoverNumbers of the previous process.
    RespPeer::Open open_peer = RespPeer::OverTcp;
  };

  // `server` must outlive it. `wait` pauses, and returns false if the current work is to end.
  Mover(Options options, NodeStorage& server, std::function<bool(TimeUs pause)> wait)
      : options_(std::move(options)), server_(server), wait_(std::move(wait)) {}

  void Adopt(StoreMap map);  // Follows this map from now on.
  void Turn();               // Does the work that is due.

  TimeUs due_at() const { return std::min(fetch_at_, schedule_.due_at()); }
  uint64_t epoch() const { return map_.epoch; }
  MoverNumbers numbers() const;

 private:
  struct Peer {
    std::unique_ptr<RespPeer> link;
    // The arguments of the next KV.TOMBSTONES (node_protocol.h): when the peer's process has
    // started, and how far its tombstones were fetched.
    std::string start = "0";
    std::string cursor = "0";
    std::string standing_cursor = "0";  // The argument of the next REC.TOMBSTONES.
    std::string problem = {};
  };

  bool FetchTombstones();
  bool FetchTombstonesOf(Peer& peer);
  // A node's standing says up to which epoch it has all tombstones (NodeStanding).
  bool FetchStandingOf(Peer& peer, uint64_t* current_epoch) const;
  void Bury(std::span<const Tombstone> tombstones);  // Adds them, and erases the blocks they cover.
  bool SaveTombstones();
  std::set<std::string> DrainedNodes();
  void PublishStanding();
  void HandOverTombstones(Pass& pass);
  void TellOfDrain(Pass& pass) const;
  void PassIfDue();
  void Publish(const Pass& pass);

  const Options options_;
  NodeStorage& server_;
  const std::function<bool(TimeUs pause)> wait_;

  StoreMap map_;
  std::map<std::string, Peer> peers_;     // By address.
  std::vector<Tombstone> failed_clears_;  // Their blocks could not be deleted from the disk yet.
  PassSchedule schedule_;
  CatchUp catch_up_{options_.address, options_.current_epoch, UnixTimeUs()};
  TimeUs fetch_at_ = 0;                           // When tombstones are fetched next.
  GrowingPause fetch_pause_{100'000, 2'000'000};  // Between fetches, until the node has caught up.

  mutable Mutex mutex_;
  MoverNumbers numbers_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_MOVER_H_
