#include "io/disk_reserve.h"

#include <fcntl.h>
#include <sys/statvfs.h>

#include <algorithm>

namespace kvasir {

// The parts are small, because whatever fills the disk may take the rest of one.
constexpr int64_t kReservePartBytes = 128 << 10;

void DiskReserve::Fill(const std::string& directory) {
  constexpr uint64_t kMaxBytes = 8 << 20;
  if (bytes_ == 0) {
    file_ = std::make_unique<Descriptor>(
        ::open(directory.c_str(), O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600));
  }
  struct statvfs disk = {};
  if (::fstatvfs(file_->get(), &disk) != 0) return;
  const auto bytes =
      static_cast<int64_t>(std::min<uint64_t>(disk.f_bavail * disk.f_frsize / 16, kMaxBytes));
  if (bytes > bytes_ && ::fallocate(file_->get(), 0, 0, bytes) == 0) bytes_ = bytes;
  full_bytes_ = std::max(full_bytes_, bytes_);
}

bool DiskReserve::Spend(bool keeps_half) {
  const int64_t least_bytes = keeps_half ? full_bytes_ / 2 : 0;
  if (bytes_ <= least_bytes) return false;
  bytes_ = std::max(least_bytes, bytes_ - kReservePartBytes);
  return ::ftruncate(file_->get(), bytes_) == 0;
}

void DiskReserve::Restore() {
  constexpr int64_t kPageBytes = 4096;
  for (const int64_t part : {kReservePartBytes, kPageBytes}) {
    while (bytes_ + part <= full_bytes_ && ::fallocate(file_->get(), 0, bytes_, part) == 0)
      bytes_ += part;
  }
}

}  // namespace kvasir
