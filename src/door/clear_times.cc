#include "door/clear_times.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <utility>
#include <vector>

#include "io/descriptor.h"
#include "io/disk_calls.h"

namespace kvasir {
namespace {

constexpr ssize_t kTimeBytes = sizeof(TimeUs);
constexpr TimeUs kClearTimesPatienceUs = 1'000'000;

off_t OffsetOfScope(const BlockHash& scope) {
  const size_t slot = (size_t{scope.bytes[0]} << 8 | scope.bytes[1]) % ClearTimes::kSlotCount;
  return static_cast<off_t>(1 + slot) * kTimeBytes;
}

void CreateClearTimes(const std::string& path, TimeUs complete_since) {
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (file.get() < 0) return;
  // All of it is written now, so that a clear needs no room on the disk.
  std::vector<TimeUs> times(1 + ClearTimes::kSlotCount);
  times.front() = complete_since;
  const ssize_t bytes = std::ssize(times) * kTimeBytes;
  if (::write(file.get(), times.data(), static_cast<size_t>(bytes)) != bytes)
    ::unlink(path.c_str());
}

void WriteClearTime(const std::string& path, const BlockHash& scope, TimeUs at) {
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CLOEXEC));
  if (file.get() < 0 && errno == ENOENT) return;
  if (::pwrite(file.get(), &at, sizeof(at), OffsetOfScope(scope)) == kTimeBytes) {
    ::sync_file_range(file.get(), 0, 0, SYNC_FILE_RANGE_WRITE);  // A handler must not wait.
  } else {
    ::unlink(path.c_str());
  }
}

TimeUs ReadUnclearedSince(const std::string& path, const BlockHash& scope) {
  // A file that cannot be written may have missed a clear.
  const Descriptor file(::open(path.c_str(), O_RDWR | O_CLOEXEC));
  TimeUs complete_since = 0;
  TimeUs cleared_at = 0;
  const bool is_read =
      ::pread(file.get(), &complete_since, sizeof(TimeUs), 0) == kTimeBytes &&
      ::pread(file.get(), &cleared_at, sizeof(TimeUs), OffsetOfScope(scope)) == kTimeBytes;
  return is_read && complete_since > 0 ? std::max(complete_since, cleared_at) : kNever;
}

}  // namespace

ClearTimes::ClearTimes(std::string path)
    : path_(std::move(path)), calls_(std::make_shared<DiskCalls>(kClearTimesPatienceUs)) {}

void ClearTimes::Create(TimeUs complete_since) const {
  if (path_.empty()) return;
  calls_->Post([path = path_, complete_since] { CreateClearTimes(path, complete_since); });
  calls_->Wait();
}

void ClearTimes::Note(const BlockHash& scope, TimeUs at) const {
  if (path_.empty()) return;
  calls_->Post([path = path_, scope, at] { WriteClearTime(path, scope, at); });
  calls_->Wait();
}

TimeUs ClearTimes::UnclearedSince(const BlockHash& scope) const {
  if (path_.empty()) return kNever;
  return calls_->Ask([path = path_, scope] { return ReadUnclearedSince(path, scope); })
      .value_or(kNever);
}

}  // namespace kvasir
