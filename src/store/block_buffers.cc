#include "store/block_buffers.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/huge_buffer.h"
#include "base/mutex.h"

namespace kvasir {

struct BlockBuffers::State {
  explicit State(BlockBuffer whole) : memory(std::move(whole)) {}

  BlockBuffer memory;
  size_t piece_bytes = 0;
  uint32_t count = 0;
  Mutex mutex;
  std::vector<uint32_t> free KV_GUARDED_BY(mutex);
};

StatusOr<std::shared_ptr<BlockBuffers>> BlockBuffers::Create(size_t piece_bytes,
                                                             size_t total_bytes) {
  return Create(piece_bytes, total_bytes, BlockBuffer::Allocate);
}

StatusOr<std::shared_ptr<BlockBuffers>> BlockBuffers::Create(size_t piece_bytes, size_t total_bytes,
                                                             const AllocateMemory& allocate) {
  piece_bytes = WholePages(piece_bytes);
  const size_t count = std::max<size_t>(2, total_bytes / piece_bytes);
  KV_ASSIGN_OR_RETURN(BlockBuffer memory, allocate(count * piece_bytes));
  auto state = std::make_shared<State>(std::move(memory));
  state->piece_bytes = piece_bytes;
  state->count = static_cast<uint32_t>(count);
  // The same few pieces are used again and again, so that the others never become real memory.
  {
    MutexLock lock(state->mutex);
    for (uint32_t i = state->count; i > 0; --i) state->free.push_back(i - 1);
  }
  return std::shared_ptr<BlockBuffers>(new BlockBuffers(std::move(state)));
}

BlockBuffers::BlockBuffers(std::shared_ptr<State> state) : state_(std::move(state)) {}
BlockBuffers::~BlockBuffers() = default;

std::optional<BlockBuffer> BlockBuffers::Take(uint32_t spare) {
  uint32_t piece = 0;
  {
    MutexLock lock(state_->mutex);
    if (state_->free.size() <= spare) return std::nullopt;
    piece = state_->free.back();
    state_->free.pop_back();
  }
  const std::span<std::byte> bytes =
      state_->memory.bytes().subspan(piece * state_->piece_bytes, state_->piece_bytes);
  const auto give_back = [state = state_, piece](const void*) {
    MutexLock lock(state->mutex);
    state->free.push_back(piece);
  };
  return BlockBuffer(bytes, std::shared_ptr<const void>(bytes.data(), give_back));
}

uint32_t BlockBuffers::count() const { return state_->count; }

uint32_t BlockBuffers::free_count() const {
  MutexLock lock(state_->mutex);
  return static_cast<uint32_t>(state_->free.size());
}

StatusOr<BlockBuffer> BlockBuffer::Allocate(size_t bytes) {
  KV_ASSIGN_OR_RETURN(HugeBuffer allocated, HugeBuffer::Allocate(bytes));
  const auto memory = std::make_shared<const HugeBuffer>(std::move(allocated));
  return BlockBuffer(memory->bytes(), memory);
}

BlockBuffer::BlockBuffer(std::span<std::byte> bytes, std::shared_ptr<const void> owner)
    : bytes_(bytes), owner_(std::move(owner)) {}

}  // namespace kvasir
