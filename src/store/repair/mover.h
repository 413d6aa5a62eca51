// Mover: moves the KV blocks of one storage node to the nodes of its cluster that should have them.
//
// That restores lost replicas, rebalances the cluster, and *drains* a node that is to leave. The
// cluster's *map* lists its nodes, and each version of it has a number, the *epoch*. The mover has
// two tasks:
//
// - It fetches the other nodes' *tombstones*, which record erasures, so that no erased block
//   returns. A tombstone covers one block or, as a *clear*, all earlier blocks of a cache salt or a
//   client.
// - It makes *passes* through the node's blocks (pass.h), whenever PassSchedule asks for one.
//
// A node is *current* while it has the tombstone of every erasure that a client was told has
// succeeded. One that was absent from the cluster must first catch up (catch_up.h).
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
  // The epoch of the map for which repair is finished, so that more passes would change nothing.
  // It is 0 while repair goes on, and may be that of an earlier map until the next pass ends.
  uint64_t settled_epoch = 0;
  // The last epoch in which the node was current; 0 if there is none. It lags behind the map's
  // epoch while the node catches up.
  uint64_t last_current_epoch = 0;
  PassCounts blocks;              // From the last whole pass.
  uint64_t unvisited_blocks = 0;  // The blocks that the running pass has not reached yet.
  uint64_t sent_bytes = 0;        // Since the start.
  std::string problem;            // Why a peer has failed in the last pass; empty if none has.
};

class Mover {
 public:
  struct Options {
    std::string address;                               // This node's, as in the map.
    StoreAccess access;                                // How to log in to the other nodes.
    std::function<void(const std::string& line)> log;  // Must be set.
    uint64_t last_current_epoch = 0;  // From the node's previous process; 0 if it had none.
    RespPeer::Open open_peer = RespPeer::OverTcp;  // Connects to another node.
  };

  // `server` has this node's blocks, and must outlive the mover. `wait` sleeps for `pause`, which
  // may be 0, and returns false if the mover should break off its work, as for a new map.
  Mover(Options options, NodeStorage& server, std::function<bool(TimeUs pause)> wait)
      : options_(std::move(options)), server_(server), wait_(std::move(wait)) {}

  // Follows this map from now on, and fetches the tombstones of its nodes. Both calls wait for the
  // network and the disk.
  void Adopt(StoreMap map);
  void DoDueWork();

  // When to call DoDueWork next, on the steady clock.
  TimeUs due_at() const { return std::min(fetch_at_, schedule_.due_at()); }
  uint64_t epoch() const { return map_.epoch; }  // 0 before the first Adopt.
  MoverNumbers numbers() const;

 private:
  struct Peer {
    static constexpr const char* kNothingFetched = "0";

    std::unique_ptr<RespPeer> link;
    // These two come from the peer's last reply to KV.TOMBSTONES, and go back in the next command
    // (node_protocol.h). `start` identifies the peer's process, and `cursor` says how far that
    // process's tombstones were fetched.
    std::string start = kNothingFetched;
    std::string cursor = kNothingFetched;
    std::string problem = {};  // Why the last fetch has failed; empty if it has not.
  };

  // Asks every peer. False if a pass must not go on: `wait_` has said so, or a peer has restarted
  // or answers again, and so may lack blocks.
  bool FetchTombstones();
  bool FetchTombstonesOf(Peer& peer);  // True if this node now has all of them.
  // True if the peer has answered, and follows this map or a later one.
  bool FetchEpochsOf(const Peer& peer, uint64_t* last_current_epoch) const;
  void Bury(std::span<const Tombstone> tombstones);  // Adds them, and erases the blocks they cover.
  // Retries what the disk has refused. True if it now has all fetched tombstones.
  bool SaveTombstones();
  std::set<std::string> DrainedNodes();  // For CatchUp::Round::drained.
  void PublishStanding();  // Tells `server_` and numbers() whether the node is current.
  void HandOverTombstones(Pass& pass);  // Sends all of this node's tombstones to the map's nodes.
  void TellOfDrain(Pass& pass) const;   // Tells them that they need not wait for this node's.
  void PassIfDue();
  void Publish(const Pass& pass);  // Copies its results into numbers().

  const Options options_;
  NodeStorage& server_;
  const std::function<bool(TimeUs pause)> wait_;

  StoreMap map_;
  std::map<std::string, Peer> peers_;  // By address.
  // Fetched clears that the disk has refused. SaveTombstones tries them again.
  std::vector<Tombstone> failed_clears_;
  PassSchedule schedule_;
  CatchUp catch_up_{options_.address, options_.last_current_epoch, UnixTimeUs()};
  TimeUs fetch_at_ = 0;                           // When tombstones are fetched next.
  GrowingPause fetch_pause_{100'000, 2'000'000};  // Between fetches, until the node has caught up.

  mutable Mutex mutex_;
  MoverNumbers numbers_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_MOVER_H_
