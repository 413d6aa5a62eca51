// NodeBlocks: the blocks of a storage node, in memory and on a disk.
//
// Servers seal blocks before they send them (store/block_codec.h), so the node knows neither models
// nor keys. Each block is in memory only once: the table, the disk and the transfers in flight
// share it. Blocks that were evicted from memory are read from the disk again.
//
// No call waits for the disk. Find and Get return an object that is ready now, or after a later Turn.
// Thread: one; any may call disk().
#ifndef KVASIR_STORE_NODE_NODE_BLOCKS_H_
#define KVASIR_STORE_NODE_NODE_BLOCKS_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "store/block_codec.h"
#include "store/disk/disk_store.h"
#include "store/node/node_protocol.h"
#include "store/node/node_table.h"

namespace kvasir {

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
  StoreNumbers disk;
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
    std::optional<BlockBuffer> buffer = std::nullopt;
    TimeUs wait_to = 0;    // The disk may fill `buffer` until then.
    bool dropped = false;  // Its root was dropped meanwhile.
  };
  enum class Stored : uint8_t { kYes, kNo, kDamaged };

  // `disk` has the codec BlockCodec::ForNode(); nullptr: blocks are only in memory.
  NodeBlocks(NodeTable table, std::unique_ptr<DiskStore> disk);

  std::shared_ptr<const Finding> Find(const BlockHash& root, std::vector<BlockHash> names,
                                      TimeUs now);
  std::optional<size_t> SizeOf(const NodeKey& key) const;
  // The result gets no buffer if there is no such block of that size.
  std::shared_ptr<const Transfer> Get(const NodeKey& key, size_t bytes, TimeUs now);

  // The result has a buffer for the block, unless the node has the block already or no memory.
  std::shared_ptr<Transfer> BeginSet(const NodeKey& key, size_t bytes);
  Stored EndSet(const Transfer& transfer, TimeUs used_at, bool repair);

  void Erase(const NodeKey& key);
  // False: the disk has failed to delete the blocks, and tries again.
  bool DropRoot(const BlockHash& root);
  void Own(const BlockHash& owner, const BlockHash& root);

  // Takes the disk's answers, and gives it new blocks. True if an answer has come.
  bool Turn(TimeUs now);
  // Whether Turn must be called soon: the disk's answers wake no thread.
  bool awaits_disk() const {
    return !findings_.empty() || !readings_.empty() || !unwritten_.empty();
  }

  const NodeTable& table() const { return table_; }
  const DiskStore* disk() const { return disk_.get(); }
  // The owner counts its part here too.
  NodeNumbers& totals() { return totals_; }
  NodeNumbers numbers() const;  // Without those of the disk.

 private:
  void EraseFromMemory(const BlockHash& root);
  void Follow(const std::shared_ptr<Transfer>& transfer);
  void TakeFromDisk(StoreLoad load, TimeUs now);
  void WriteToDisk();

  const BlockCodec codec_ = BlockCodec::ForNode();
  NodeTable table_;
  const std::unique_ptr<DiskStore> disk_;
  const std::shared_ptr<RootOwners> owners_ =
      disk_ != nullptr ? disk_->owners() : std::make_shared<RootOwners>();
  // Bytes of blocks that the disk has not written yet. Shared with their buffers.
  const std::shared_ptr<std::atomic<size_t>> writing_bytes_;
  std::deque<DiskIndex::Entry> unwritten_;
  std::vector<std::weak_ptr<Transfer>> arriving_;  // For DropRoot.
  uint64_t next_ticket_ = 1;
  std::unordered_map<uint64_t, std::shared_ptr<Finding>> findings_;  // By ticket.
  std::unordered_map<uint64_t, std::shared_ptr<Transfer>> readings_;
  NodeNumbers totals_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_BLOCKS_H_
