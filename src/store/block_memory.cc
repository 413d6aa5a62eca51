#include "store/block_memory.h"

#include <iterator>
#include <map>
#include <set>
#include <utility>

#include "base/mutex.h"

namespace kvasir {

struct BlockMemory::State {
  Mutex mutex;
  std::map<size_t, BlockBuffer> pieces KV_GUARDED_BY(mutex);  // By offset, with a gap behind each.
  size_t bytes KV_GUARDED_BY(mutex) = 0;
  size_t free_bytes KV_GUARDED_BY(mutex) = 0;
  std::map<size_t, size_t> free_ranges KV_GUARDED_BY(mutex);  // Offset to length. None touch.
  std::set<std::pair<size_t, size_t>> by_length KV_GUARDED_BY(mutex);  // Their lengths and offsets.

  void AddRange(size_t offset, size_t length) KV_REQUIRES(mutex) {
    free_ranges.emplace(offset, length);
    by_length.emplace(length, offset);
  }

  // Returns its length; 0 if no free range begins there.
  size_t RemoveRange(size_t offset) KV_REQUIRES(mutex) {
    const auto range = free_ranges.extract(offset);
    if (range.empty()) return 0;
    by_length.erase({range.mapped(), offset});
    return range.mapped();
  }

  void Free(size_t offset, size_t length) {
    MutexLock lock(mutex);
    free_bytes += length;
    length += RemoveRange(offset + length);
    const auto after = free_ranges.lower_bound(offset);
    if (after != free_ranges.begin()) {
      const auto before = std::prev(after);
      if (before->first + before->second == offset) {
        offset = before->first;
        length += RemoveRange(offset);
      }
    }
    AddRange(offset, length);
  }
};

StatusOr<BlockMemory> BlockMemory::Create(size_t bytes, const AllocateMemory& allocate) {
  KV_ASSIGN_OR_RETURN(BlockBuffer memory, allocate(bytes));
  BlockMemory made(std::make_shared<State>());
  made.Add(std::move(memory));
  return made;
}

void BlockMemory::Add(BlockBuffer piece) {
  constexpr size_t kPage = BlockBuffers::kPageBytes;
  const size_t bytes = piece.bytes().size();
  size_t offset = 0;
  {
    MutexLock lock(state_->mutex);
    offset = state_->bytes + state_->pieces.size() * kPage;
    state_->bytes += bytes;
    state_->pieces.emplace(offset, std::move(piece));
  }
  state_->Free(offset, bytes / kPage * kPage);
}

BlockMemory::BlockMemory(std::shared_ptr<State> state) : state_(std::move(state)) {}

std::optional<BlockBuffer> BlockMemory::Take(size_t bytes) {
  constexpr size_t kPage = BlockBuffers::kPageBytes;
  const size_t length = (bytes + kPage - 1) / kPage * kPage;
  MutexLock lock(state_->mutex);
  const auto best = state_->by_length.lower_bound({length, 0});
  if (best == state_->by_length.end()) return std::nullopt;
  const size_t offset = best->second;
  const size_t rest = state_->RemoveRange(offset) - length;
  if (rest > 0) state_->AddRange(offset + length, rest);
  state_->free_bytes -= length;
  const auto& [begin, piece] = *std::prev(state_->pieces.upper_bound(offset));
  const std::span<std::byte> pages = piece.bytes().subspan(offset - begin, length);
  const auto free = [state = state_, offset, length](const void*) { state->Free(offset, length); };
  return BlockBuffer(pages, std::shared_ptr<const void>(pages.data(), free));
}

size_t BlockMemory::bytes() const {
  MutexLock lock(state_->mutex);
  return state_->bytes;
}

size_t BlockMemory::free_bytes() const {
  MutexLock lock(state_->mutex);
  return state_->free_bytes;
}

}  // namespace kvasir
