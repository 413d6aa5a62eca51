// NodeBlocks: the blocks of a storage node, in memory and on a disk.
//
// Inference servers *seal* KV blocks before they send them: they add a header, and a checksum or
// encryption (store/block_codec.h). So the node knows neither models nor keys. The other terms are:
//
//   name       a block's hash
//   root       the hash that groups the blocks of one client, model and salt
//   owner      a hash that stands for several roots, as for an API key (store/root_owners.h)
//   value      a block that a Redis client has stored through a gateway; it can be overwritten
//   label      the part of a block's header with the time of its writing (block_label.h)
//   tombstone  the record of an erasure, which keeps other nodes' copies from returning
//              (tombstones.h)
//   epoch      the version of the cluster's map, which is its list of nodes
//
// Each block is in memory only once: the table, the disk's writer and the transfers in flight share
// it. Blocks that were evicted from memory are read from the disk again.
//
// Find and Get do not wait for the disk. They return an object that later calls of Turn complete.
// It is final once its `wait_to` is 0 or has passed. Erasures and overwrites do wait for the disk.
// While it hangs they fail, and memory is still served.
//
// `now`, `used_at` and `wait_to` are on the steady clock. Labels and tombstones have Unix times.
// Invariant: an erasure or overwrite succeeds only if a restart cannot undo it: the earlier block's
//            file is gone, and the tombstone is saved. One that fails may still hide the earlier
//            block.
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
  // The open connections that have logged in, without those of other nodes.
  uint64_t connections = 0;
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
  uint64_t refused_changes = 0;  // Erasures and overwrites that the disk could not record.
  std::string change_problem;    // Why the last change was refused; empty if it was not.
  StoreNumbers disk;
};

// Whether a node may have missed erasures while it was absent from its cluster
// (store/repair/catch_up.h).
struct NodeStanding {
  uint64_t epoch = 0;               // That of the latest map that it knows.
  uint64_t last_current_epoch = 0;  // It has every tombstone that was confirmed up to this epoch.
  // Blocks from before this Unix time are *withheld*: they count as missing, since the node may
  // have missed their erasure. 0: the node has caught up, and withholds nothing.
  TimeUs withholds_before = 0;
};

class NodeBlocks {
 public:
  // The answer to Find.
  struct Finding {
    std::string held;    // '1' or '0' for each name.
    TimeUs wait_to = 0;  // The disk may add to `held` until this time; 0: the answer is complete.
  };
  // A block that comes from a client or from the disk, or goes to a client.
  struct Transfer {
    NodeKey key;
    size_t bytes = 0;       // The sealed block's size. `buffer` may be longer.
    bool replaces = false;  // It overwrites a block of that name.
    std::optional<BlockBuffer> buffer = std::nullopt;
    // The disk may fill `buffer` until this time; 0: there is nothing to wait for.
    TimeUs wait_to = 0;
    bool dropped = false;  // The block or its root was erased meanwhile.
  };
  struct Header {
    size_t bytes = 0;  // The sealed block's; 0: it is missing, withheld or expired.
    BlockLabel label = {};
  };
  // A result that may need the disk. The caller calls it on this thread until it returns a value,
  // which it does once the disk has answered or has timed out.
  template <typename Result>
  using Polled = std::function<std::optional<Result>(TimeUs now)>;
  // kYes: the node has this block, or a later value of that name. kNo: there was no memory, or the
  // block was erased meanwhile. kDamaged: IsSoundBlock is false. kDiskFails: the erasure of the
  // earlier block could not be recorded.
  enum class Stored : uint8_t { kYes, kNo, kDamaged, kDiskFails };
  // Why a block arrives.
  struct Origin {
    bool repair = false;  // A server sends it because this node lacked its copy.
    bool moved = false;   // It comes from another node, and keeps its label.
    uint64_t run = 0;     // For BlockLabel::run.
  };
  // What another node must know before it copies blocks here. With a disk, the space is the disk's.
  struct Stock {
    // For each name, '1' if the block is held and '0' if it is not. 'w': it is only in memory so
    // far, and the disk still has blocks to write.
    std::string held;
    // Less a reserve, because several nodes may send at once. It is never negative.
    int64_t free_bytes = 0;
    TimeUs victim_age_us = 0;  // How long the block that is evicted next was not used.
    // Servers are loading blocks from here, so the other node should go slowly.
    bool serves = false;
  };

  // `disk` has the codec BlockCodec::ForNode(); nullptr: blocks are only in memory.
  // Only a node `in_cluster` labels its blocks and keeps their tombstones.
  // A call to the disk that takes `disk_patience_us` counts as a hang. With 0, there is no timeout.
  NodeBlocks(NodeTable table, std::unique_ptr<DiskStore> disk, bool in_cluster,
             TimeUs disk_patience_us = 0);
  ~NodeBlocks() { disk_calls_->Finish(); }

  // Says which of the blocks are held, and marks those as used.
  std::shared_ptr<const Finding> Find(const BlockHash& root, std::vector<BlockHash> names,
                                      TimeUs now);
  bool Contains(const NodeKey& key) const;
  void Use(const NodeKey& key, TimeUs now);  // Marks the block as used, which delays its eviction.
  // Reads a block's size and label. If the disk does not answer in time, a block that is not in
  // memory counts as missing.
  Polled<Header> HeaderOf(const NodeKey& key, TimeUs now);
  // Loads a block whose sealed size is `bytes`. The final result has no buffer if there is no such
  // block of that size, if it is withheld, or if memory is short or the disk is too slow.
  std::shared_ptr<const Transfer> Get(const NodeKey& key, size_t bytes, TimeUs now);

  // To store a block, the caller fills the first `bytes` of the transfer's buffer, and calls
  // EndSet. There is no buffer if the node has no memory, or if `replaces` is false and a copy of
  // that size is in memory. Call EndSet then too, for the result. `used_at` is the time of the
  // block's last use.
  std::shared_ptr<Transfer> BeginSet(const NodeKey& key, size_t bytes, bool replaces = false);
  Stored EndSet(const Transfer& transfer, TimeUs used_at, const Origin& origin);
  // Stores a gateway's value, and adds a tombstone just before its time to erase the earlier
  // values. If a later write or erasure is known, it stores nothing and returns true. Returns false
  // if the disk fails.
  // REQUIRES: IsSoundBlock is true for it, and it has a label.
  bool Put(const NodeKey& key, const BlockBuffer& sealed, TimeUs used_at);
  // Ends when the disk has finished with the value of the last Put, or after three seconds, so that
  // writers cannot outrun the disk. The result is always true, and does not say that the value was
  // written.
  Polled<bool> AwaitWrite(TimeUs now);

  // Erase and DropRoot keep no tombstone, so another node's copy may return. Erase fails if the
  // block's file may still be there.
  Status Erase(const NodeKey& key);
  // Erases all blocks of a root or an owner. False: the disk has failed to delete them, and tries
  // again.
  bool DropRoot(const BlockHash& root);
  void Own(const BlockHash& owner, const BlockHash& root);  // Notes that the root has this owner.

  // Delete, Clear, RepeatClear and Bury also keep a tombstone, which Delete and Clear do only in a
  // cluster. They may read and write the disk, and return false if it fails.
  bool Delete(const NodeKey& key);
  // Erases all blocks of a root or an owner, as a client has asked `age_us` ago.
  bool Clear(const BlockHash& root, TimeUs age_us);
  // Does a part of the work of Clear, since each root costs a rename on the disk. Returns true if
  // it has done a part and must be called again. False is no failure: so few roots are left that
  // Clear is quick. Clear must follow in any case.
  bool ClearSlice(const BlockHash& owner, TimeUs age_us);
  // As Clear, for a clear that the node may have carried out already. It erases nothing if the node
  // has a tombstone from about that time or later, and otherwise works as Bury.
  bool RepeatClear(const BlockHash& root, TimeUs age_us);
  // Adds a tombstone. Erases the blocks that it covers, and perhaps later blocks of the same roots.
  bool Bury(const Tombstone& tombstone);
  // Saves the tombstones that the disk has refused so far.
  Status SaveTombstones() { return tombstones_.Save(); }
  // The time of the latest tombstone of the block, its root or an owner; kNoTombstone if there is
  // none.
  TimeUs ErasedAt(const NodeKey& key) const;
  const Tombstones& tombstones() const { return tombstones_; }
  const RootOwners& owners() const { return *owners_; }

  // The answer to KV.STOCK. Returns nullopt if the asking node should try again later: its `epoch`
  // is not that of set_epoch, or the disk is not listed yet or has too much to write.
  std::optional<Stock> StockOf(uint64_t epoch, const std::vector<BlockHash>& names,
                               TimeUs now) const;
  // Sets the epoch for which StockOf answers. It does not change standing().
  void set_epoch(uint64_t epoch) { epoch_ = epoch; }
  const NodeStanding& standing() const { return standing_; }
  void set_standing(const NodeStanding& standing) { standing_ = standing; }
  // Whether a client has loaded a block within the last second.
  bool serves(TimeUs now) const { return now < serves_until_; }
  TimeUs started_at() const { return started_at_; }  // Unix time.

  // Takes the disk's answers, gives it new blocks, and frees the memory of some cleared ones.
  // Returns true if an answer has come, so that a result of Find or Get may have become final.
  bool Turn(TimeUs now);
  // Whether blocks still wait to be written to the disk.
  bool is_writing() const { return !unwritten_.empty() || *writing_bytes_ > 0; }
  // Whether Turn must be called soon: the disk's answers wake no thread.
  bool needs_turn() const {
    return !findings_.empty() || !readings_.empty() || !unwritten_.empty() || table_.has_erased();
  }

  const NodeTable& table() const { return table_; }
  const DiskStore* disk() const { return disk_.get(); }
  DiskStore* disk() { return disk_.get(); }
  // The node's sessions add their own counts here.
  NodeNumbers& totals() { return totals_; }
  NodeNumbers numbers() const;  // Without those of the disk.

 private:
  bool Confirm(Status erasure = OkStatus());  // Saves the tombstones. True if nothing has failed.
  bool IsOnDisk(const NodeKey& key) const;
  std::vector<BlockHash> NotedRootsOf(const BlockHash& owner) const;  // As the disk records them.
  bool DropFromDisk(const BlockHash& root);
  std::set<BlockHash> WithOwnedRoots(const BlockHash& root) const;
  void EraseFromMemory(const std::set<BlockHash>& roots);
  // Whether a clear of that age is older than this process.
  bool PrecedesStart(TimeUs age_us) const;
  void NoteArriving(const std::shared_ptr<Transfer>& transfer);  // Adds it to `arriving_`.
  void TakeFromDisk(StoreLoad load, TimeUs now);
  void WriteToDisk();
  void OfferToDisk(const DiskIndex::Entry& entry);
  bool EraseCleared(const Tombstone& clear);
  bool AddCoveredFiles(const BlockHash& root, TimeUs at, bool needs_one,
                       std::vector<BlockHash>* covered) const;
  // The time in the block's label; kNever if there is no such block. It is 0, older than every
  // erasure, if the block may be on a disk that hangs or is unmounted.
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
  // Blocks in memory that were not handed to the disk yet.
  std::deque<DiskIndex::Entry> unwritten_;
  // The last write that was handed to the disk, and one for which AwaitWrite has timed out. Each
  // pointer expires when the disk has finished that write.
  std::weak_ptr<const void> last_write_, overdue_write_;
  std::vector<std::weak_ptr<Transfer>> arriving_;  // Blocks on their way into memory, for DropRoot.
  uint64_t next_ticket_ = 1;
  // The lookups and reads that the disk has not answered, by the ids of their requests.
  std::unordered_map<uint64_t, std::shared_ptr<Finding>> findings_;
  std::unordered_map<uint64_t, std::shared_ptr<Transfer>> readings_;
  NodeNumbers totals_;

  const bool in_cluster_;
  const TimeUs started_at_;
  Tombstones tombstones_;
  NodeStanding standing_ = {.withholds_before = in_cluster_ ? started_at_ : 0};
  uint64_t epoch_ = 0;
  TimeUs serves_until_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_BLOCKS_H_
