// BlockBuffers: memory through which blocks pass on their way to a store and back.
//
// One allocation is cut into equal pieces. Each piece has room for the largest block of a model and
// its header page, and is aligned to pages for direct I/O. A piece is free again when the last
// BlockBuffer that shares it ends. So no piece is reused while a read or write of it is in flight.
//
// Storage nodes keep blocks of many sizes, and their BlockBuffers come from BlockMemory
// (store/block_memory.h).
// Thread: any.
#ifndef KVASIR_STORE_BLOCK_BUFFERS_H_
#define KVASIR_STORE_BLOCK_BUFFERS_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>

#include "base/status.h"

namespace kvasir {

class BlockBuffer;

// Gets memory that starts at a page. A GPU, for example, copies faster from and to memory that its
// driver has allocated.
using AllocateMemory = std::function<StatusOr<BlockBuffer>(size_t bytes)>;

class BlockBuffers {
 public:
  static constexpr size_t kPageBytes = 4096;
  static constexpr size_t WholePages(size_t bytes) {
    return (bytes + kPageBytes - 1) / kPageBytes * kPageBytes;
  }

  // As many pieces of at least `piece_bytes` as `total_bytes` hold, but at least two.
  // kResourceExhausted if the system has no memory.
  static StatusOr<std::shared_ptr<BlockBuffers>> Create(size_t piece_bytes, size_t total_bytes);
  static StatusOr<std::shared_ptr<BlockBuffers>> Create(size_t piece_bytes, size_t total_bytes,
                                                        const AllocateMemory& allocate);
  ~BlockBuffers();

  // nullopt if no more than `spare` pieces are free.
  std::optional<BlockBuffer> Take(uint32_t spare = 0);

  uint32_t count() const;
  uint32_t free_count() const;

 private:
  struct State;
  explicit BlockBuffers(std::shared_ptr<State> state);

  std::shared_ptr<State> state_;  // Outlives this object while a piece is in use.
};

class BlockBuffer {
 public:
  // Ordinary memory. kResourceExhausted if the system has none.
  static StatusOr<BlockBuffer> Allocate(size_t bytes);
  // Uses `bytes`, which live as long as `owner`.
  BlockBuffer(std::span<std::byte> bytes, std::shared_ptr<const void> owner);
  BlockBuffer(BlockBuffer&& other) noexcept = default;
  BlockBuffer& operator=(BlockBuffer&& other) noexcept = default;

  std::span<std::byte> bytes() const { return bytes_; }
  // Another owner of the same memory.
  BlockBuffer Share() const { return {bytes_, owner_}; }

 private:
  std::span<std::byte> bytes_;
  std::shared_ptr<const void> owner_;  // nullptr: moved from.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_BLOCK_BUFFERS_H_
