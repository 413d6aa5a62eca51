// NodeBlocks: the blocks of a storage node, in memory and on a disk.
//
// Servers seal blocks before they send them (store/block_codec.h), so the node knows neither models
// nor keys. Each block is in memory only once: the table, the disk and the transfers in flight
// share it. Blocks that were evicted from memory are read from the disk again.
//
// Find and Get do not wait for the disk. They return an object that is ready now, or after a later Turn.
// Changes wait for it through DiskCalls. While the disk hangs they fail, and memory is still served.
// Invariant: a change succeeds only if a restart cannot undo it: the earlier block's file is gone,
//            and the tombstone is saved. A change that fails may still hide the earlier block.
// Thread:    one; any may call disk().
#ifndef KVASIR_STORE_NODE_NODE_BLOCKS_H_
#define KVASIR_STORE_NODE_NODE_BLOCKS_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "io/disk_calls.h"
#include "store/block_codec.h"
#include "store/disk/disk_store.h"
#include "store/node/block_label.h"
#include "store/node/node_protocol.h"
#include "store/node/node_table.h"
#include "store/node/tombstones.h"

namespace kvasir {

// Whether `sealed` is the undamaged block of that name, as far as a node can tell without the key.
bool IsSoundBlock(const BlockHash& name, std::span<std::byte> sealed);

// Totals since the start, and what there is now.
struct NodeNumbers {
  uint64_t connections = 0;                    // Now; those that have logged in.
  std::map<std::string, uint64_t> transports;  // The same, by RespLink::transport().
  uint64_t blocks = 0;                         // This and the next two refer to memory.
  uint64_t bytes = 0;
  uint64_t limit_bytes = 0;
  uint64_t evicted_blocks = 0;  // From memory.
  uint64_t sent_blocks = 0;
  uint64_t sent_bytes = 0;
  uint64_t missing_blocks = 0;  // Asked for, and not there or too late.
  uint64_t stored_blocks = 0;
  uint64_t repaired_blocks = 0;  // Those of them that another node had and this one lacked.
  uint64_t stored_bytes = 0;
  uint64_t refused_blocks = 0;      // Offered, and there was no memory, or they were damaged.
  uint64_t missed_copies = 0;       // Meant for this node and not stored, as the servers report.
  uint64_t not_written_blocks = 0;  // Evicted from memory before the disk took them.
  uint64_t closed_connections = 0;  // Because the client broke a rule or did not read.
  uint64_t refused_logins = 0;
  uint64_t refused_changes = 0;  // The disk could not record them.
  std::string change_problem;    // Why the last change was refused; empty if it was not.
  StoreNumbers disk;
};

// A node's place in its cluster, as its Mover knows it (store/repair/catch_up.h).
struct NodeStanding {
  uint64_t epoch = 0;          // That of the latest map that it knows.
  uint64_t current_epoch = 0;  // It has every tombstone that was confirmed up to this map.
  // Blocks from before this Unix time count as missing, since the node may have missed their erasure.
  TimeUs withholds_before = 0;
};

class NodeBlocks {
 public:
  struct Finding {
    std::string held;    // '1' or '0' for each name.
    TimeUs wait_to = 0;  // The disk may add to `held` until then.
  };
  // A block that comes from a client or from the disk, or goes to a client.
  struct Transfer {
    NodeKey key;
    size_t bytes = 0;
    bool replaces = false;
    std::optional<BlockBuffer> buffer = std::nullopt;
    TimeUs wait_to = 0;    // The disk may fill `buffer` until then.
    bool dropped = false;  // Its root was dropped meanwhile.
  };
  struct Header {
    size_t bytes = 0;  // The sealed block's; 0: it is missing, withheld or expired.
    BlockLabel label = {};
  };
  // The caller polls it on this thread, until the disk has answered or is given up.
  template <typename Result>
  using Polled = std::function<std::optional<Result>(TimeUs now)>;
  enum class Stored : uint8_t { kYes, kNo, kDamaged, kDiskFails };
  struct Origin {
    bool repair = false;
    bool moved = false;  // It comes from another node, and keeps its label.
    uint64_t run = 0;    // As in BlockLabel.
  };
  // What another node must know before it copies blocks here. The disk counts if there is one.
  struct Stock {
    std::string held;  // For each name '1', '0', or 'w' while it waits for the disk.
    int64_t free_bytes = 0;
    TimeUs victim_age_us = 0;  // How long the block that is evicted next was not used.
    bool serves = false;       // Servers are loading blocks.
  };

  // `disk` has the codec BlockCodec::ForNode(); nullptr: blocks are only in memory.
  // Only a node `in_cluster` labels its blocks and keeps their tombstones.
  // `disk_patience_us` is as for DiskCalls.
  NodeBlocks(NodeTable table, std::unique_ptr<DiskStore> disk, bool in_cluster,
             TimeUs disk_patience_us = 0);
  ~NodeBlocks() { disk_calls_->Finish(); }

  std::shared_ptr<const Finding> Find(const BlockHash& root, std::vector<BlockHash> names,
                                      TimeUs now);
  bool Contains(const NodeKey& key) const;
  void Use(const NodeKey& key, TimeUs now);
  Polled<Header> HeaderOf(const NodeKey& key, TimeUs now);
  // The result gets no buffer if there is no such block of that size.
  std::shared_ptr<const Transfer> Get(const NodeKey& key, size_t bytes, TimeUs now);

  // The result has a buffer for the block, unless the node has no memory, or keeps the copy that it has.
  std::shared_ptr<Transfer> BeginSet(const NodeKey& key, size_t bytes, bool replaces = false);
  Stored EndSet(const Transfer& transfer, TimeUs used_at, const Origin& origin);
  // Stores a gateway's value, unless a later write is known. False: the disk fails.
  // REQUIRES: it is sound and labelled.
  bool Put(const NodeKey& key, const BlockBuffer& sealed, TimeUs used_at);
  // Ends when the disk has the value of the last Put, so that writers cannot outrun the disk.
  Polled<bool> AwaitWrite(TimeUs now);

  Status Erase(const NodeKey& key);  // Fails if the block's file stays.
  // False: the disk has failed to delete the blocks, and tries again.
  bool DropRoot(const BlockHash& root);
  void Own(const BlockHash& owner, const BlockHash& root);

  // The next four also keep a tombstone. They may read and write the disk, and are false if it fails.
  bool Delete(const NodeKey& key);
  // For a clear that a client asked for `age_us` ago.
  bool Clear(const BlockHash& root, TimeUs age_us);
  // Drops a few of the roots that Clear would, since each costs a rename on the disk. False if so
  // few are left that Clear is quick.
  bool ClearSlice(const BlockHash& owner, TimeUs age_us);
  // For a clear that the node may know already.
  bool RepeatClear(const BlockHash& root, TimeUs age_us);
  // Erases what the tombstone covers, and perhaps other blocks of the same roots.
  bool Bury(const Tombstone& tombstone);
  // Saves the tombstones that the disk has refused so far.
  Status SaveTombstones() { return tombstones_.Save(); }
  // The time of the latest tombstone of the block, its root or its owner; -1: there is none.
  TimeUs ErasedAt(const NodeKey& key) const;
  const Tombstones& tombstones() const { return tombstones_; }
  const RootOwners& owners() const { return *owners_; }

  // nullopt: `epoch` is not that of set_epoch, or the disk must catch up first.
  std::optional<Stock> StockOf(uint64_t epoch, const std::vector<BlockHash>& names,
                               TimeUs now) const;
  void set_epoch(uint64_t epoch) { epoch_ = epoch; }
  const NodeStanding& standing() const { return standing_; }
  void set_standing(const NodeStanding& standing) { standing_ = standing; }
  // Whether its folder still has the stored responses of an earlier release.
  bool has_old_responses() const { return has_old_responses_; }
  void set_has_old_responses(bool has_any) { has_old_responses_ = has_any; }
  bool serves(TimeUs now) const { return now < serves_until_; }
  TimeUs started_at() const { return started_at_; }  // Unix time.

  // Takes the disk's answers, gives it new blocks, and frees some cleared ones. True if an answer has come.
  bool Turn(TimeUs now);
  bool is_writing() const { return !unwritten_.empty() || *writing_bytes_ > 0; }
  // Whether Turn must be called soon: the disk's answers wake no thread.
  bool needs_turn() const {
    return !findings_.empty() || !readings_.empty() || !unwritten_.empty() || table_.has_erased();
  }

  const NodeTable& table() const { return table_; }
  const DiskStore* disk() const { return disk_.get(); }
  DiskStore* disk() { return disk_.get(); }
  // The owner counts its part here too.
  NodeNumbers& totals() { return totals_; }
  NodeNumbers numbers() const;  // Without those of the disk.

 private:
  bool Confirm(Status erasure = OkStatus());
  bool IsOnDisk(const NodeKey& key) const;
  std::vector<BlockHash> NotedRootsOf(const BlockHash& owner) const;
  bool DropFromDisk(const BlockHash& root);
  std::set<BlockHash> WithOwnedRoots(const BlockHash& root) const;
  void EraseFromMemory(const std::set<BlockHash>& roots);
  bool PrecedesStart(TimeUs age_us) const;
  void Follow(const std::shared_ptr<Transfer>& transfer);
  void TakeFromDisk(StoreLoad load, TimeUs now);
  void WriteToDisk();
  void OfferToDisk(const DiskIndex::Entry& entry);
  bool EraseCleared(const Tombstone& clear);
  bool AddCoveredFiles(const BlockHash& root, TimeUs at, bool needs_one,
                       std::vector<BlockHash>* covered) const;
  TimeUs WrittenAt(const NodeKey& key) const;
  bool HasLiveFile(const BlockHash& name) const;
  bool IsWithheld(const NodeKey& key) const {
    return standing_.withholds_before != 0 && WrittenAt(key) < standing_.withholds_before;
  }

  NodeTable table_;
  const std::unique_ptr<DiskStore> disk_;
  const std::shared_ptr<DiskCalls> disk_calls_;
  const std::shared_ptr<RootOwners> owners_ =
      disk_ != nullptr ? disk_->owners() : std::make_shared<RootOwners>();
  // Bytes of blocks that the disk has not written yet. Shared with their buffers.
  const std::shared_ptr<std::atomic<size_t>> writing_bytes_;
  std::deque<DiskIndex::Entry> unwritten_;
  std::weak_ptr<const void> last_write_, overdue_write_;  // They expire when the disk is done.
  std::vector<std::weak_ptr<Transfer>> arriving_;         // For DropRoot.
  uint64_t next_ticket_ = 1;
  std::unordered_map<uint64_t, std::shared_ptr<Finding>> findings_;  // By ticket.
  std::unordered_map<uint64_t, std::shared_ptr<Transfer>> readings_;
  NodeNumbers totals_;

  const bool in_cluster_;
  const TimeUs started_at_;
  Tombstones tombstones_;
  NodeStanding standing_ = {.withholds_before = in_cluster_ ? started_at_ : 0};
  bool has_old_responses_ = false;
  uint64_t epoch_ = 0;
  TimeUs serves_until_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_BLOCKS_H_
