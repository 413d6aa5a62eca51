// BlockMemory: memory for blocks of any size, which a storage node or a MemoryStore keeps.
//
// It is one allocation, or those that were added, and a block gets a range of its pages. So its owner never takes more memory
// than it was given, and device and transport see one region.
// Thread: any. Copies share the memory. The ranges may outlive them.
#ifndef KVASIR_STORE_BLOCK_MEMORY_H_
#define KVASIR_STORE_BLOCK_MEMORY_H_

#include <cstddef>
#include <memory>
#include <optional>

#include "base/status.h"
#include "store/block_buffers.h"

namespace kvasir {

class BlockMemory {
 public:
  // kResourceExhausted if the system has no memory.
  static StatusOr<BlockMemory> Create(size_t bytes,
                                      const AllocateMemory& allocate = BlockBuffer::Allocate);

  void Add(BlockBuffer piece);  // No range spans two pieces.

  // Takes whole pages from the shortest free range that is long enough; nullopt if there is none.
  // They are free again when the last BlockBuffer that shares them is destroyed.
  std::optional<BlockBuffer> Take(size_t bytes);

  size_t bytes() const;
  size_t free_bytes() const;

 private:
  struct State;
  explicit BlockMemory(std::shared_ptr<State> state);

  std::shared_ptr<State> state_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_BLOCK_MEMORY_H_
