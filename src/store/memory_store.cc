#include "store/memory_store.h"

#include <sys/resource.h>

#include <algorithm>
#include <optional>
#include <utility>

namespace kvasir {
namespace {

constexpr int kMemoryStoreNice = 10;

}  // namespace

MemoryStore::MemoryStore(const KvLayout& layout, BlockMemory memory, bool evict_by_uses,
                         const Clock& clock)
    : codec_(layout, std::nullopt), clock_(clock), table_(std::move(memory), evict_by_uses) {
  numbers_.limit_bytes = table_.limit_bytes();
  thread_ = std::thread([this] { Work(); });
}

MemoryStore::~MemoryStore() {
  mailbox_.Close();
  thread_.join();
}

void MemoryStore::DropRoot(const BlockHash& root) {
  mailbox_.With([&](Queue& queue) {
    std::erase_if(queue.offers, [&](const StoreOffer& offer) { return offer.root == root; });
  });
  mailbox_.Post(Drop{root});  // An offer that is being copied now is in the table by then.
}

StoreNumbers MemoryStore::numbers() const {
  MutexLock lock(mutex_);
  return numbers_;
}

void MemoryStore::Work() {
  ::setpriority(PRIO_PROCESS, 0, kMemoryStoreNice);  // On Linux, of this thread.
  while (std::optional<Job> job = mailbox_.Take()) {
    std::visit([this](auto& each) { Do(std::move(each)); }, *job);
    counted_.blocks = table_.blocks();
    counted_.bytes = table_.bytes();
    counted_.limit_bytes = table_.limit_bytes();
    counted_.evicted_blocks = table_.evicted_blocks();
    {
      MutexLock lock(mutex_);
      numbers_ = counted_;
    }
    mailbox_.Reply(&new_replies_);
  }
}

std::optional<MemoryStore::Job> MemoryStore::Queue::Next() {
  std::optional<Job> job;
  if (!jobs.empty()) {
    job = std::move(jobs.front());
    jobs.pop_front();
  } else if (!offers.empty()) {
    job = std::move(offers.front());
    offers.pop_front();
  }
  return job;
}

void MemoryStore::Do(const StoreFind& find) {
  const TimeUs now = clock_.Now();
  StoreReplies::Found found;
  found.ticket = find.ticket;
  for (size_t i = 0; i < find.names.size(); ++i) {
    for (uint32_t group = 0; group < find.group_count; ++group) {
      const BlockHash name = codec_.StoredName(find.names[i], group);
      if (!table_.Use(name, now - static_cast<TimeUs>(i))) continue;
      found.groups.resize(i + 1);
      found.groups[i] |= static_cast<uint8_t>(1 << group);
    }
  }
  if (find.ticket != 0) new_replies_.found.push_back(std::move(found));
}

void MemoryStore::Do(StoreLoad load) {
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
  new_replies_.loaded.push_back(std::move(load));
}

void MemoryStore::Do(const StoreOffer& offer) {
  const BlockHash name = codec_.StoredName(offer.name, offer.group);
  if (table_.Contains(name)) return;
  const size_t bytes = codec_.sealed_bytes(offer.group);
  std::optional<BlockBuffer> place = table_.Allocate(bytes);
  if (!place.has_value()) {
    ++counted_.dropped_blocks;
    return;
  }
  // The room for a header stays unused, so that loads look like those of other stores.
  const std::span<const std::byte> block =
      offer.buffer.bytes().subspan(BlockCodec::kHeaderBytes, codec_.block_bytes(offer.group));
  std::copy(block.begin(), block.end(), place->bytes().begin() + BlockCodec::kHeaderBytes);
  table_.Insert({name, offer.root, bytes, offer.used_at - static_cast<TimeUs>(offer.index), 1},
                *std::move(place));
  ++counted_.stored_blocks;
  counted_.written_bytes += bytes;
}

}  // namespace kvasir
