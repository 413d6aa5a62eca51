#include "store/disk/shared_index.h"

#include <chrono>
#include <thread>
#include <utility>

namespace kvasir {
namespace {

// Mutexes are not fair: without a pause between two slices, a waiting thread would not get its turn.
void PauseBetweenSlices() { std::this_thread::sleep_for(std::chrono::microseconds(50)); }

void ApplyTo(DiskIndex* index, const DiskChange& change) {
  switch (change.kind) {
    case DiskChange::Kind::kWritten:
      index->Insert(change.entry);
      break;
    case DiskChange::Kind::kUsed:
      index->Use(change.entry.name, change.entry.stamp);
      break;
    case DiskChange::Kind::kErased:
      index->Erase(change.entry.name);
      break;
    case DiskChange::Kind::kRootErased:
      index->EraseRoot(change.entry.root);
      break;
  }
}

}  // namespace

uint64_t SharedIndex::bytes() const {
  MutexLock lock(mutex_);
  return index_.bytes();
}

uint64_t SharedIndex::blocks() const {
  MutexLock lock(mutex_);
  return index_.blocks();
}

bool SharedIndex::Contains(const BlockHash& name) const {
  MutexLock lock(mutex_);
  return index_.Contains(name);
}

std::optional<BlockHash> SharedIndex::RootOf(const BlockHash& name) const {
  MutexLock lock(mutex_);
  const std::optional<DiskIndex::Entry> entry = index_.Find(name);
  return entry.has_value() ? std::optional(entry->root) : std::nullopt;
}

bool SharedIndex::HasRoot(const BlockHash& root) const {
  MutexLock lock(mutex_);
  return index_.AnyBlock(root, [](const BlockHash&) { return true; });
}

std::vector<DiskIndex::Entry> SharedIndex::List() const {
  std::vector<DiskIndex::Entry> all, slice;
  all.reserve(blocks());
  for (BlockHash from;; PauseBetweenSlices()) {
    {
      MutexLock lock(mutex_);
      slice = index_.List(from, DiskIndex::kSliceBlocks);
    }
    all.insert(all.end(), slice.begin(), slice.end());
    if (slice.size() < DiskIndex::kSliceBlocks) return all;
    from = all.back().name;
    all.pop_back();  // The next slice begins with it.
  }
}

TimeUs SharedIndex::victim_stamp() const {
  MutexLock lock(mutex_);
  return index_.victim_stamp();
}

SharedIndex::Use SharedIndex::NoteUse(const BlockHash& name, TimeUs stamp) {
  MutexLock lock(mutex_);
  return {index_.Use(name, stamp), !must_list_ && !listing_};
}

void SharedIndex::Apply(const DiskChange& change) {
  MutexLock lock(mutex_);
  ApplyLocked(change);
}

void SharedIndex::ApplyLocked(const DiskChange& change) {
  ApplyTo(&index_, change);
  if (listing_) changes_while_listing_.push_back(change);
}

std::vector<DiskChange> SharedIndex::Evict(uint64_t room_bytes, uint64_t limit_bytes) {
  std::vector<DiskChange> evicted;
  MutexLock lock(mutex_);
  while (index_.bytes() + room_bytes > limit_bytes) {
    const std::optional<DiskIndex::Entry> victim = index_.TakeVictim();
    if (!victim.has_value()) break;
    ApplyLocked(evicted.emplace_back(DiskChange{DiskChange::Kind::kErased, *victim}));
  }
  return evicted;
}

void SharedIndex::FreeErased() {
  for (;; PauseBetweenSlices()) {
    MutexLock lock(mutex_);
    index_.FreeErased();
    if (!index_.has_erased()) return;
  }
}

std::shared_ptr<DiskJournal> SharedIndex::journal() const {
  MutexLock lock(mutex_);
  return journal_;
}

void SharedIndex::SetJournal(std::shared_ptr<DiskJournal> opened) {
  MutexLock lock(mutex_);
  must_list_ |= opened != nullptr;
  journal_ = std::move(opened);
}

void SharedIndex::TellOthers(std::span<const DiskChange> changes) const {
  if (const std::shared_ptr<DiskJournal> others = journal()) others->Append(changes);
}

uint64_t SharedIndex::FollowOthers() {
  MutexLock following(follow_mutex_);
  const std::shared_ptr<DiskJournal> others = journal();
  if (others == nullptr) return 0;
  std::vector<DiskChange> changes;
  const bool whole = others->Read(&changes);
  uint64_t written_bytes = 0;
  MutexLock lock(mutex_);
  for (const DiskChange& change : changes) {
    ApplyLocked(change);
    if (change.kind == DiskChange::Kind::kWritten) written_bytes += change.entry.bytes;
  }
  must_list_ |= !whole;
  return written_bytes;
}

bool SharedIndex::must_list() const {
  MutexLock lock(mutex_);
  return must_list_;
}

void SharedIndex::BeginListing() {
  MutexLock lock(mutex_);
  must_list_ = false;
  listing_ = true;
}

void SharedIndex::EndListing(DiskIndex listed) {
  MutexLock lock(mutex_);
  for (const DiskChange& change : std::exchange(changes_while_listing_, {}))
    ApplyTo(&listed, change);
  listing_ = false;
  std::swap(index_, listed);  // The old index is freed after the lock.
}

}  // namespace kvasir
