// PageReader: threads that page in ranges of mapped files ahead of their use.
//
// Linux reads huge pages only in a page fault, which blocks. They cost a twentieth of the processor time
// of the small pages that its asynchronous read-ahead uses. Thread: any.
#ifndef KVASIR_IO_PAGE_READER_H_
#define KVASIR_IO_PAGE_READER_H_

#include <array>
#include <cstddef>
#include <span>
#include <thread>
#include <vector>

#include "base/mutex.h"

namespace kvasir {

class PageReader {
 public:
  PageReader();
  ~PageReader();

  // Does not wait. False if too many ranges are queued, or if Linux is older than 5.14.
  // REQUIRES: `range` stays mapped as long as this object lives.
  bool Read(std::span<const std::byte> range) KV_EXCLUDES(mutex_);

 private:
  std::span<const std::byte> Next() KV_EXCLUDES(mutex_);  // Empty at the end.

  Mutex mutex_;
  CondVar changed_;
  std::array<std::span<const std::byte>, 1024> ring_ KV_GUARDED_BY(mutex_);
  size_t added_count_ KV_GUARDED_BY(mutex_) = 0;
  size_t taken_count_ KV_GUARDED_BY(mutex_) = 0;
  bool ends_ KV_GUARDED_BY(mutex_) = false;
  std::vector<std::thread> threads_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_PAGE_READER_H_
