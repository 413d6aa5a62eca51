// DiskIndex: which blocks a DiskStore has on the disk, and which of them is evicted first.
//
// A block is known by the name that the codec gives it. Its stamp is the time when its prefix was
// last used, less one microsecond for each block before it. So the last block of an old prefix is
// evicted first, and what is left of the prefix can still be used.
//
// Eviction by uses is LFU with dynamic ageing. A use sets a block's priority to its count of uses plus
// the priority of the last victim. So new blocks overtake those that are no longer used.
// A call takes O(log blocks) for each block that it returns, visits or frees.
// Thread: one at a time.
#ifndef KVASIR_STORE_DISK_DISK_INDEX_H_
#define KVASIR_STORE_DISK_DISK_INDEX_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"

namespace kvasir {

class DiskIndex {
 public:
  struct Entry {
    BlockHash name;
    BlockHash root;
    uint64_t bytes = 0;
    TimeUs stamp = 0;
    uint64_t uses = 1;
  };

  // An unused block outlasts at most so many generations of new ones, however popular it was.
  static constexpr uint64_t kMaxCountedUses = 8;
  static constexpr size_t kSliceBlocks = 512;

  // Evicts the block with the oldest stamp first. If `by_uses` is set, stamps only break ties.
  explicit DiskIndex(bool by_uses);
  DiskIndex(DiskIndex&&) noexcept;
  DiskIndex& operator=(DiskIndex&&) noexcept;
  ~DiskIndex();

  uint64_t bytes() const { return bytes_; }
  uint64_t blocks() const { return blocks_; }
  bool Contains(const BlockHash& name) const;
  std::optional<Entry> Find(const BlockHash& name) const;

  // The first `count` blocks whose names are not below `from`, sorted by name.
  std::vector<Entry> List(const BlockHash& from = {}, size_t count = SIZE_MAX) const;
  std::vector<BlockHash> Roots() const;  // Those with blocks, sorted.
  // Whether `test` is true for the name of a block of that root. It must not change the index.
  bool AnyBlock(const BlockHash& root, const std::function<bool(const BlockHash&)>& test) const;
  // The stamp of the entry that is evicted next; 0 if there is none. While has_erased(), it may be
  // that of an erased block.
  TimeUs victim_stamp() const;

  // Replaces an entry of that name.
  void Insert(const Entry& entry);
  // False if there is none.
  bool Erase(const BlockHash& name);
  // Counts a use, and returns the stamp from before. nullopt if there is no such block.
  std::optional<TimeUs> Use(const BlockHash& name, TimeUs stamp);
  // Removes the entry that is evicted next and returns it.
  std::optional<Entry> TakeVictim();

  // The root's blocks are gone at once, however many they are. Their entries wait for FreeErased.
  void EraseRoot(const BlockHash& root);
  bool has_erased() const;
  // Frees up to kSliceBlocks entries of erased roots, and returns their names.
  std::vector<BlockHash> FreeErased();

 private:
  struct Table;

  uint64_t PriorityOf(uint64_t uses) const;

  bool by_uses_;
  uint64_t age_ = 0;  // The priority of the last victim.
  uint64_t bytes_ = 0;
  uint64_t blocks_ = 0;
  std::unique_ptr<Table> table_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_INDEX_H_
