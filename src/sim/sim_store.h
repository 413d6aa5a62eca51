// SimNode and SimStore: a storage node or a disk without bytes, and an engine's connection to it.
//
// A node knows the names of its blocks and evicts like a real one. It serves one transfer after the
// other, each in the time that its bytes take. Engines on different clocks may share a node.
// Thread: one.
#ifndef KVASIR_SIM_SIM_STORE_H_
#define KVASIR_SIM_SIM_STORE_H_

#include <cstdint>
#include <map>
#include <string>
#include <utility>

#include "base/clock.h"
#include "store/block_store.h"
#include "store/disk/disk_index.h"

namespace kvasir {

struct SimNode {
  uint64_t max_bytes = 0;
  double bytes_per_us = 1;
  TimeUs latency_us = 0;  // Each answer takes at least this long.

  DiskIndex blocks{/*by_uses=*/false};
  TimeUs served_until = 0;
  uint64_t moved_bytes = 0;  // Sent and received.

  // Transfers bytes after all earlier transfers have ended. Returns the time when it ends.
  TimeUs Move(uint64_t bytes, TimeUs now);
};

class SimStore final : public BlockStore {
 public:
  // `block_bytes` is the size of each block. `node` and `clock` must outlive the store.
  SimStore(Kind kind, uint64_t block_bytes, SimNode& node, const Clock& clock)
      : kind_(kind), block_bytes_(block_bytes), node_(node), clock_(clock) {}

  Kind kind() const override { return kind_; }
  void Find(StoreFind find) override;
  void Load(StoreLoad load) override;
  void Offer(StoreOffer offer) override;
  void Poll(StoreReplies* replies) override;
  void DropRoot(const BlockHash& root) override { node_.blocks.EraseRoot(root); }
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

 private:
  const Kind kind_;
  const uint64_t block_bytes_;
  SimNode& node_;
  const Clock& clock_;
  std::multimap<TimeUs, StoreReplies::Found> found_;  // The key is the time when the reply arrives.
  std::multimap<TimeUs, StoreLoad> loaded_;
};

}  // namespace kvasir

#endif  // KVASIR_SIM_SIM_STORE_H_
