#include "store/disk/disk_journal.h"

#include <fcntl.h>
#include <unistd.h>
#include <xxhash.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <random>
#include <system_error>
#include <type_traits>
#include <utility>

#include "base/unix_time.h"
#include "io/file_lock.h"
#include "io/kept_files.h"

namespace kvasir {
namespace {

constexpr off_t kGenerationAt = 16, kFailedShrinkCountAt = 24, kRecordsAt = 32;
constexpr uint64_t kMaxJournalBytes = 32 << 20;

struct JournalRecord {
  uint64_t writer = 0;
  DiskChange change;
  uint64_t checksum = 0;

  uint64_t Checksum() const { return XXH64(this, sizeof(*this) - sizeof(checksum), 0); }
};
static_assert(std::has_unique_object_representations_v<JournalRecord>);

struct DatedCount {
  int32_t day = static_cast<int32_t>(UnixTimeUs() / 86'400'000'000);
  int32_t count = 0;
};

uint64_t RandomWord() {
  std::random_device device;
  return uint64_t{device()} << 32 | device();
}

}  // namespace

StatusOr<std::shared_ptr<DiskJournal>> DiskJournal::Open(const std::string& directory) {
  std::shared_ptr<DiskJournal> journal(new DiskJournal(directory + "/" + kept_files::kJournal));
  const int file = journal->file_.get();
  if (file < 0 || journal->appending_.get() < 0 ||
      (::lseek(file, 0, SEEK_END) < kRecordsAt && ::ftruncate(file, kRecordsAt) != 0)) {
    return Internal("{}", std::generic_category().message(errno));
  }
  journal->sees_others_ = ClaimByte(file, 0) && LockReachOf(file) != LockReach::kUncertain;
  journal->generation_ = journal->Generation();
  journal->offset_ = journal->Size();
  return journal;
}

DiskJournal::DiskJournal(std::string path)
    : path_(std::move(path)),
      writer_(RandomWord()),
      file_(::open(path_.c_str(), O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600)),
      appending_(
          ::open(path_.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC | O_NOFOLLOW, 0600)) {}

uint64_t DiskJournal::Size() const {
  return static_cast<uint64_t>(std::max(kRecordsAt, ::lseek(file_.get(), 0, SEEK_END)));
}

uint64_t DiskJournal::Generation() const {
  uint64_t generation = 0;
  return ::pread(file_.get(), &generation, sizeof(generation), kGenerationAt) < 0 ? 0 : generation;
}

bool DiskJournal::IsShared() const {
  return !sees_others_ || UseOfByte(file_.get(), 0) != FileUse::kUnused;
}

bool DiskJournal::WasRemoved() const { return !IsFileAt(file_.get(), path_); }

void DiskJournal::Append(std::span<const DiskChange> changes) const {
  if (changes.empty() || !IsShared()) return;
  std::vector<JournalRecord> records;
  for (const DiskChange& change : changes) {
    JournalRecord& record = records.emplace_back(JournalRecord{writer_, change});
    record.checksum = record.Checksum();
  }
  const std::span<const std::byte> bytes = std::as_bytes(std::span(records));
  if (::write(appending_.get(), bytes.data(), bytes.size()) == std::ssize(bytes)) return;
  const uint64_t generation = RandomWord();  // The others must list the directory.
  [[maybe_unused]] const ssize_t written =
      ::pwrite(file_.get(), &generation, sizeof(generation), kGenerationAt);
}

bool DiskJournal::Read(std::vector<DiskChange>* changes) {
  const uint64_t generation = Generation();
  const uint64_t size = Size();
  bool whole = generation == generation_ && size >= offset_ && size <= 2 * kMaxJournalBytes;
  std::vector<JournalRecord> records(whole ? (size - offset_) / sizeof(JournalRecord) : 0);
  const std::span<std::byte> bytes = std::as_writable_bytes(std::span(records));
  if (!bytes.empty()) {
    whole = ::pread(file_.get(), bytes.data(), bytes.size(), static_cast<off_t>(offset_)) ==
            std::ssize(bytes);
  }
  for (const JournalRecord& record : records) {
    whole = whole && record.checksum == record.Checksum();
    if (whole && record.writer != writer_) changes->push_back(record.change);
  }
  generation_ = generation;
  offset_ = whole ? offset_ + bytes.size() : size;
  return whole;
}

void DiskJournal::Trim() const {
  if (Size() < kMaxJournalBytes || ::ftruncate(file_.get(), kRecordsAt) != 0) return;
  const uint64_t generation = RandomWord();
  [[maybe_unused]] const ssize_t written =
      ::pwrite(file_.get(), &generation, sizeof(generation), kGenerationAt);
}

DiskJournal::Day DiskJournal::ReadDay() const {
  Day day;
  return ::pread(file_.get(), &day, sizeof(day), 0) == ssize_t{sizeof(day)} ? day : Day();
}

// If it cannot be written, a restart forgets it.
void DiskJournal::WriteDay(const Day& day) const {
  [[maybe_unused]] const ssize_t written = ::pwrite(file_.get(), &day, sizeof(day), 0);
}

int DiskJournal::ReadFailedShrinkCount() const {
  DatedCount noted;
  const bool is_read = ::pread(file_.get(), &noted, sizeof(noted), kFailedShrinkCountAt) > 0;
  return is_read && noted.day == DatedCount().day ? noted.count : 0;
}

void DiskJournal::WriteFailedShrinkCount(int count) const {
  if (count == ReadFailedShrinkCount()) return;
  const DatedCount noted = {.count = count};
  [[maybe_unused]] const ssize_t written =
      ::pwrite(file_.get(), &noted, sizeof(noted), kFailedShrinkCountAt);
}

}  // namespace kvasir
