#include "store/disk/disk_space.h"

#include <sys/statvfs.h>
#include <sys/utsname.h>

#include <algorithm>
#include <cerrno>

namespace kvasir {
namespace {

// Free space that a directory with a size limit leaves to others, at most a tenth of the disk.
constexpr uint64_t kSpareBytes = 64 << 20;

// A disk or a project without free inodes reports ENOSPC. Measure handles a lack of free bytes.
bool IsQuotaError(int error, const std::string& directory) {
  constexpr uint64_t kFewInodes = 16;  // Failed writes have returned theirs.
  struct statvfs disk {};
  return error == EDQUOT || (error == ENOSPC && ::statvfs(directory.c_str(), &disk) == 0 &&
                             disk.f_files != 0 && disk.f_favail < kFewInodes);
}

// WSL2 reports a virtual disk of 1 TB, whatever the Windows drive has left.
uint64_t MaxDefaultBytes(uint64_t held_bytes) {
  utsname system{};
  const bool is_wsl = ::uname(&system) == 0 &&
                      std::string_view(system.release).find("microsoft") != std::string_view::npos;
  return is_wsl ? std::max(uint64_t{16} << 30, held_bytes) : UINT64_MAX;
}

}  // namespace

uint64_t DiskSpace::limit_bytes() const {
  MutexLock lock(mutex_);
  return limit_bytes_;
}

uint64_t DiskSpace::usable_bytes() const {
  MutexLock lock(mutex_);
  return std::min(limit_bytes_, quota_.bytes());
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
  const uint64_t text_bytes =
      max_bytes_ == 0 ? 0 : std::min(texts_.Bytes(), MaxTextBytes(max_bytes_));
  MutexLock lock(mutex_);
  const uint64_t all = free_bytes + index_.bytes();
  if (max_default_bytes_ == 0) max_default_bytes_ = MaxDefaultBytes(index_.bytes());
  limit_bytes_ = max_bytes_ == 0 ? std::min(all / 4, max_default_bytes_)
                                 : std::min(max_bytes_ - text_bytes, all - std::min(all, spare));
  quota_.LiftIfDue(SteadyClock().Now());
  NoteFill();
  return free_bytes > spare;
}

void DiskSpace::NoteFill() {
  filled_bytes_.store(index_.bytes());
  half_bytes_.store(std::min(limit_bytes_, quota_.bytes()) / 2);
}

uint64_t DiskSpace::BytesToHalf(uint64_t written_bytes) const {
  const uint64_t half = half_bytes_.load();
  return half - std::min({half, filled_bytes_.load(), written_bytes});
}

void DiskSpace::EvictToLimit() {
  std::vector<DiskChange> evicted;
  {
    MutexLock lock(mutex_);
    evicted = Evict(0);
  }
  index_.TellOthers(evicted);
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
  index_.TellOthers(evicted);
  RemoveFiles(std::span(evicted).subspan(1));
  return evicted[0].entry;
}

void DiskSpace::Release(const DiskIndex::Entry& block, bool written) {
  const DiskChange change = {DiskChange::Kind::kWritten, block};
  if (written) index_.TellOthers({&change, 1});
  // Both happen under one lock, so that Reserve counts the block exactly once.
  MutexLock lock(mutex_);
  reserved_bytes_ -= block.bytes;
  if (written) index_.Apply(change);
  NoteFill();
}

bool DiskSpace::YieldToQuota(const DiskIndex::Entry& block, int error, uint64_t lowerings) {
  MutexLock lowering(lowering_mutex_);
  if (lowerings != lowering_count()) return true;  // Writes that fail together count once.
  if (!IsQuotaError(error, files_.directory())) return false;
  return Lower([&](QuotaLimit& quota) {
    return quota.NoteRefusal(block.bytes, index_.bytes(), SteadyClock().Now());
  });
}

bool DiskSpace::YieldToRecord() {
  MutexLock lowering(lowering_mutex_);
  return Lower([this](QuotaLimit& quota) {
    return quota.NoteRefusedRecord(index_.bytes(), SteadyClock().Now());
  });
}

// The journal keeps the count, or each start would evict in vain again.
bool DiskSpace::Lower(const std::function<bool(QuotaLimit&)>& note_refusal) {
  const std::shared_ptr<DiskJournal> journal = index_.journal();
  if (journal == nullptr) return false;
  int failed_shrink_count = journal->ReadFailedShrinkCount();
  std::vector<DiskChange> evicted;
  {
    MutexLock lock(mutex_);
    quota_.AdoptFailedShrinkCount(failed_shrink_count);
    if (!note_refusal(quota_)) return false;
    failed_shrink_count = quota_.failed_shrink_count();
    evicted = Evict(reserved_bytes_);
  }
  index_.TellOthers(evicted);
  RemoveFiles(evicted);
  journal->WriteFailedShrinkCount(failed_shrink_count);
  ++lowering_count_;
  return true;
}

void DiskSpace::NoteNewFile() {
  if (const std::shared_ptr<DiskJournal> journal = index_.journal())
    journal->WriteFailedShrinkCount(0);
  MutexLock lock(mutex_);
  quota_.NoteNewFile();
}

std::vector<DiskChange> DiskSpace::Evict(uint64_t room_bytes) {
  std::vector<DiskChange> evicted =
      index_.Evict(room_bytes, std::min(limit_bytes_, quota_.bytes()));
  evicted_blocks_ += evicted.size();
  return evicted;
}

void DiskSpace::RemoveFiles(std::span<const DiskChange> evicted) const {
  for (const DiskChange& change : evicted) files_.Remove(change.entry);
}

}  // namespace kvasir
