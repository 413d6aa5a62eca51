// FolderSize: the bytes of the files in a folder and its subfolders, for a caller that asks often.
//
// It lists the folder so rarely that this takes a thousandth of the time, and at most once a second.
// Thread: any; Bytes may wait for the disk.
#ifndef KVASIR_IO_FOLDER_SIZE_H_
#define KVASIR_IO_FOLDER_SIZE_H_

#include <cstdint>
#include <string>
#include <utility>

#include "base/clock.h"
#include "base/mutex.h"

namespace kvasir {

class FolderSize {
 public:
  explicit FolderSize(std::string folder) : folder_(std::move(folder)) {}

  uint64_t Bytes() KV_EXCLUDES(mutex_);  // 0 for a missing folder.
  // Counts a new file before the next listing finds it. False, and it is not counted, if the folder
  // would then have more than `max_bytes`.
  bool TryAdd(uint64_t bytes, uint64_t max_bytes) KV_EXCLUDES(mutex_);
  // The next call lists the folder.
  void Forget() KV_EXCLUDES(mutex_);

 private:
  void ListIfDue() KV_REQUIRES(mutex_);

  const std::string folder_;
  Mutex mutex_;
  uint64_t bytes_ KV_GUARDED_BY(mutex_) = 0;
  TimeUs lists_at_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_IO_FOLDER_SIZE_H_
