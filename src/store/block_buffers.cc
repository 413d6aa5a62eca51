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
  piece_bytes = (piece_bytes + kPageBytes - 1) / kPageBytes * kPageBytes;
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
  MutexLock lock(state_->mutex);
  if (state_->free.size() <= spare) return std::nullopt;
  const size_t piece = state_->free.back();
  state_->free.pop_back();
  return BlockBuffer(
      state_, state_->memory.bytes().subspan(piece * state_->piece_bytes, state_->piece_bytes));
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

BlockBuffer::BlockBuffer(const std::shared_ptr<BlockBuffers::State>& pool,
                         std::span<std::byte> piece)
    : bytes_(piece), owner_(pool), pool_(pool.get()) {}

BlockBuffer::~BlockBuffer() { Return(); }

BlockBuffer& BlockBuffer::operator=(BlockBuffer&& other) noexcept {
  if (this != &other) {
    Return();
    bytes_ = other.bytes_;
    owner_ = std::move(other.owner_);
    pool_ = other.pool_;
  }
  return *this;
}

BlockBuffer BlockBuffer::Share() const {
  KV_CHECK(pool_ == nullptr);
  return BlockBuffer(bytes_, owner_);
}

void BlockBuffer::Return() {
  if (owner_ == nullptr || pool_ == nullptr) return;
  const auto offset = static_cast<size_t>(bytes_.data() - pool_->memory.bytes().data());
  MutexLock lock(pool_->mutex);
  pool_->free.push_back(static_cast<uint32_t>(offset / pool_->piece_bytes));
}

}  // namespace kvasir
