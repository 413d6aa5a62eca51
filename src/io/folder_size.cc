#include "io/folder_size.h"

#include <algorithm>
#include <filesystem>

namespace kvasir {

uint64_t FolderSize::Bytes() {
  MutexLock lock(mutex_);
  ListIfDue();
  return bytes_;
}

bool FolderSize::TryAdd(uint64_t bytes, uint64_t max_bytes) {
  MutexLock lock(mutex_);
  ListIfDue();
  if (bytes_ + bytes > max_bytes) return false;
  bytes_ += bytes;
  return true;
}

void FolderSize::Forget() {
  MutexLock lock(mutex_);
  lists_at_ = 0;
}

void FolderSize::ListIfDue() {
  constexpr TimeUs kMinPauseUs = 1'000'000, kPauseFactor = 1000;
  const TimeUs start = SteadyClock().Now();
  if (start < lists_at_) return;
  bytes_ = 0;
  std::error_code error;
  for (std::filesystem::recursive_directory_iterator entry(folder_, error), end; entry != end;
       entry.increment(error)) {
    std::error_code is_no_file;
    const uintmax_t bytes = entry->file_size(is_no_file);
    if (!is_no_file) bytes_ += bytes;
  }
  lists_at_ = start + std::max(kMinPauseUs, kPauseFactor * (SteadyClock().Now() - start));
}

}  // namespace kvasir
