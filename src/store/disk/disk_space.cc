#include "store/disk/disk_space.h"

#include <sys/statvfs.h>

#include <algorithm>

namespace kvasir {
namespace {

// Free space that a directory with a size limit leaves to others, at most a tenth of the disk.
constexpr uint64_t kSpareBytes = 64 << 20;

}  // namespace

uint64_t DiskSpace::limit_bytes() const {
  MutexLock lock(mutex_);
  return limit_bytes_;
}

uint64_t DiskSpace::evicted_blocks() const {
  MutexLock lock(mutex_);
  return evicted_blocks_;
}

bool DiskSpace::Measure() {
  struct statvfs disk {};
  const bool known = ::statvfs(files_.directory().c_str(), &disk) == 0;
  const uint64_t free_bytes = known ? uint64_t{disk.f_bavail} * disk.f_frsize : 0;
  const uint64_t spare = std::min(kSpareBytes, uint64_t{disk.f_blocks} * disk.f_frsize / 10);
  MutexLock lock(mutex_);
  const uint64_t all = free_bytes + index_.bytes();
  limit_bytes_ = max_bytes_ == 0 ? all / 4 : std::min(max_bytes_, all - std::min(all, spare));
  return free_bytes > spare;
}

void DiskSpace::EvictToLimit() {
  std::vector<DiskChange> evicted;
  {
    MutexLock lock(mutex_);
    evicted = Evict(0);
  }
  index_.Tell(evicted);
  RemoveFiles(evicted);
}

std::optional<DiskIndex::Entry> DiskSpace::Reserve(const DiskIndex::Entry& block) {
  std::vector<DiskChange> evicted;
  {
    MutexLock lock(mutex_);
    reserved_bytes_ += block.bytes;
    evicted = Evict(reserved_bytes_);
  }
  if (evicted.empty()) return std::nullopt;
  index_.Tell(evicted);
  RemoveFiles(std::span(evicted).subspan(1));
  return evicted[0].entry;
}

void DiskSpace::Release(const DiskIndex::Entry& block, bool written) {
  const DiskChange change = {DiskChange::Kind::kWritten, block};
  if (written) index_.Tell({&change, 1});
  // Both happen under one lock, so that Reserve counts the block exactly once.
  MutexLock lock(mutex_);
  reserved_bytes_ -= block.bytes;
  if (written) index_.Apply(change);
}

std::vector<DiskChange> DiskSpace::Evict(uint64_t room_bytes) {
  std::vector<DiskChange> evicted = index_.Evict(room_bytes, limit_bytes_);
  evicted_blocks_ += evicted.size();
  return evicted;
}

void DiskSpace::RemoveFiles(std::span<const DiskChange> evicted) const {
  for (const DiskChange& change : evicted) files_.Remove(change.entry);
}

}  // namespace kvasir
