// NodeTable: the blocks that a storage node or a MemoryStore has, and which of them are evicted
// first.
// Thread: one at a time.
#ifndef KVASIR_STORE_NODE_NODE_TABLE_H_
#define KVASIR_STORE_NODE_NODE_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "store/block_buffers.h"
#include "store/block_memory.h"
#include "store/disk/disk_index.h"
#include "store/node/block_label.h"

namespace kvasir {

class NodeTable {
 public:
  // Evicts the least recently used block first, or if `by_uses` is set the least often used one.
  NodeTable(BlockMemory memory, bool by_uses) : memory_(std::move(memory)), index_(by_uses) {}

  // Allocates memory for a block, and evicts others if necessary. nullopt: transfers and the disk
  // still use too much memory.
  std::optional<BlockBuffer> Allocate(size_t bytes);
  // Adds a block, or replaces it. REQUIRES: `buffer` is from Allocate.
  void Insert(const DiskIndex::Entry& entry, BlockBuffer buffer);
  bool Contains(const BlockHash& name) const { return index_.Contains(name); }
  // Counts a use. False if there is no such block.
  bool Use(const BlockHash& name, TimeUs stamp) { return index_.Use(name, stamp).has_value(); }
  // Another owner of the block's memory. nullopt if there is no such block of that size.
  std::optional<BlockBuffer> Get(const BlockHash& name, size_t bytes) const;
  // nullopt if there is no such block.
  std::optional<size_t> SizeOf(const BlockHash& name) const;
  // The first `count` blocks whose names are not below `from`, sorted by name.
  std::vector<DiskIndex::Entry> List(const BlockHash& from, size_t count) const;
  std::vector<BlockHash> Roots() const { return index_.Roots(); }
  // Whether `test` is true for a block of that root. It must not change the table.
  bool AnyBlock(const BlockHash& root,
                const std::function<bool(const BlockHash& name, const BlockLabel&)>& test) const;
  void Erase(const BlockHash& name);
  // The root's blocks are gone at once. FreeErased and Allocate free their memory, in slices.
  void EraseRoot(const BlockHash& root) { index_.EraseRoot(root); }
  bool has_erased() const { return index_.has_erased(); }
  void FreeErased();

  TimeUs victim_stamp() const { return index_.victim_stamp(); }
  uint64_t blocks() const { return index_.blocks(); }
  uint64_t bytes() const { return index_.bytes(); }
  uint64_t limit_bytes() const { return memory_.bytes(); }
  uint64_t free_bytes() const { return memory_.free_bytes(); }
  uint64_t evicted_blocks() const { return evicted_blocks_; }
  uint64_t refusal_count() const { return refusal_count_; }  // Allocate has found no room.

 private:
  BlockMemory memory_;
  DiskIndex index_;
  std::map<BlockHash, BlockBuffer> held_;  // The blocks in the index, also those of erased roots.
  uint64_t evicted_blocks_ = 0;
  uint64_t refusal_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_TABLE_H_
