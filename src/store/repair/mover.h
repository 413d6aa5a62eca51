// Mover: drains, repairs and rebalances one storage node of a cluster (docs/dev/REPAIR.md).
//
// It fetches the tombstones of the other nodes, and makes the passes that PassSchedule asks for.
// Thread: one; any may call numbers().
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
  uint64_t settled_epoch = 0;     // The map for which nothing more can be done; 0: none.
  uint64_t current_epoch = 0;     // As in NodeStanding.
  PassCounts blocks;              // From the last whole pass.
  uint64_t unvisited_blocks = 0;  // By the pass that is under way.
  uint64_t sent_bytes = 0;        // Since the start.
  std::string problem;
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

  void Adopt(StoreMap map);
  void Turn();  // Does the work that is due.

  TimeUs due_at() const { return std::min(fetch_at_, schedule_.due_at()); }
  uint64_t epoch() const { return map_.epoch; }
  MoverNumbers numbers() const;

 private:
  struct Peer {
    std::unique_ptr<RespPeer> link;
    std::string start = "0";  // These two as in KV.TOMBSTONES.
    std::string cursor = "0";
    std::string standing_cursor = "0";  // As in REC.TOMBSTONES.
    std::string problem = {};
  };

  bool FetchTombstones();
  bool FetchTombstonesOf(Peer& peer);
  bool FetchStandingOf(Peer& peer, uint64_t* current_epoch) const;
  void Bury(std::span<const Tombstone> tombstones);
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
  std::vector<Tombstone> failed_clears_;  // Fetched, but the disk has kept their blocks.
  PassSchedule schedule_;
  CatchUp catch_up_{options_.address, options_.current_epoch, UnixTimeUs()};
  TimeUs fetch_at_ = 0;
  GrowingPause fetch_pause_{100'000, 2'000'000};  // While the node is behind.

  mutable Mutex mutex_;
  MoverNumbers numbers_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_MOVER_H_
