#include "io/disk_reserve.h"

#include <fcntl.h>
#include <sys/statvfs.h>

#include <algorithm>

namespace kvasir {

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
}

// The parts are small, because whatever fills the disk may take the rest of one.
bool DiskReserve::Spend() {
  constexpr int64_t kPartBytes = 128 << 10;
  if (bytes_ == 0) return false;
  bytes_ -= std::min(bytes_, kPartBytes);
  return ::ftruncate(file_->get(), bytes_) == 0;
}

}  // namespace kvasir
