#include "store/memory_store.h"

#include <algorithm>
#include <iterator>
#include <utility>

namespace kvasir {

StatusOr<std::unique_ptr<MemoryStore>> MemoryStore::Create(const KvLayout& layout, Options options,
                                                           const Clock& clock) {
  KV_ASSIGN_OR_RETURN(
      BlockMemory memory,
      BlockMemory::Create(std::min(options.piece_bytes, options.limit_bytes), options.allocate));
  return std::unique_ptr<MemoryStore>(
      new MemoryStore(layout, std::move(options), std::move(memory), clock));
}

MemoryStore::MemoryStore(const KvLayout& layout, Options options, BlockMemory memory,
                         const Clock& clock)
    : options_(std::move(options)),
      codec_(layout, std::nullopt),
      clock_(clock),
      memory_(std::move(memory)),
      table_(memory_, options_.evict_by_uses) {
  counted_.limit_bytes = options_.limit_bytes;
  thread_ = std::thread([this] { Grow(); });
}

MemoryStore::~MemoryStore() {
  {
    const MutexLock lock(mutex_);
    is_closing_ = true;
  }
  changed_.NotifyOne();
  thread_.join();
}

// It keeps four times as much free as is used, but at most a second of a GPU's prefill.
bool MemoryStore::WantsPiece() const {
  constexpr uint64_t kMostFreeBytes = uint64_t{4} << 30;
  const uint64_t bytes = memory_.bytes(), free_bytes = memory_.free_bytes();
  return bytes < counted_.limit_bytes &&
         free_bytes < std::min(4 * (bytes - free_bytes), kMostFreeBytes);
}

void MemoryStore::Grow() {
  while (true) {
    {
      const MutexLock lock(mutex_);
      while (!is_closing_ && !WantsPiece()) changed_.Wait(mutex_);
      if (is_closing_) return;
    }
    StatusOr<BlockBuffer> piece =
        options_.allocate(std::min(options_.piece_bytes, options_.limit_bytes - memory_.bytes()));
    if (!piece.ok()) break;
    memory_.Add(*std::move(piece));
  }
  const MutexLock lock(mutex_);
  counted_.limit_bytes = memory_.bytes();
}

std::optional<BlockBuffer> MemoryStore::Lend(uint32_t group) {
  const MutexLock lock(mutex_);
  // The room for a header stays unused, so that loads look like those of other stores.
  std::optional<BlockBuffer> place = table_.Allocate(codec_.sealed_bytes(group));
  if (WantsPiece()) changed_.NotifyOne();
  return place;
}

void MemoryStore::DropRoot(const BlockHash& root) {
  const MutexLock lock(mutex_);
  table_.EraseRoot(root);
}

StoreNumbers MemoryStore::numbers() const {
  const MutexLock lock(mutex_);
  StoreNumbers numbers = counted_;
  numbers.blocks = table_.blocks();
  numbers.bytes = table_.bytes();
  numbers.evicted_blocks = table_.evicted_blocks();
  return numbers;
}

void MemoryStore::Poll(StoreReplies* replies) {
  const MutexLock lock(mutex_);
  std::ranges::move(replies_.found, std::back_inserter(replies->found));
  std::ranges::move(replies_.loaded, std::back_inserter(replies->loaded));
  replies_.Clear();
}

void MemoryStore::Find(StoreFind find) {
  const TimeUs now = clock_.Now();
  StoreReplies::Found found;
  found.ticket = find.ticket;
  found.ended_at = now;
  const MutexLock lock(mutex_);
  for (size_t i = 0; i < find.names.size(); ++i) {
    for (uint32_t group = 0; group < find.group_count; ++group) {
      const BlockHash name = codec_.StoredName(find.names[i], group);
      if (!table_.Use(name, now - static_cast<TimeUs>(i))) continue;
      found.groups.resize(i + 1);
      found.groups[i] |= static_cast<uint8_t>(1 << group);
    }
  }
  if (find.ticket != 0) replies_.found.push_back(std::move(found));
}

void MemoryStore::Load(StoreLoad load) {
  load.ended_at = clock_.Now();
  const MutexLock lock(mutex_);
  for (StoreLoad::Block& block : load.blocks) {
    const size_t bytes = codec_.sealed_bytes(block.group);
    std::optional<BlockBuffer> held = table_.Get(codec_.StoredName(block.name, block.group), bytes);
    if (!held.has_value()) break;
    block.buffer = *std::move(held);
    ++load.loaded;
    ++counted_.loaded_blocks;
    counted_.loaded_bytes += bytes;
  }
  counted_.missing_blocks += load.blocks.size() - load.loaded;
  replies_.loaded.push_back(std::move(load));
}

void MemoryStore::Offer(StoreOffer offer) {
  const BlockHash name = codec_.StoredName(offer.name, offer.group);
  const size_t bytes = codec_.sealed_bytes(offer.group);
  const MutexLock lock(mutex_);
  if (table_.Contains(name)) return;
  if (offer.buffer.bytes().empty()) {
    ++counted_.dropped_blocks;
    return;
  }
  table_.Insert({name, offer.root, bytes, offer.used_at - static_cast<TimeUs>(offer.index), 1},
                std::move(offer.buffer));
  ++counted_.stored_blocks;
  counted_.written_bytes += bytes;
}

}  // namespace kvasir
