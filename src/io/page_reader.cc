#include "io/page_reader.h"

#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>

namespace kvasir {
namespace {

constexpr int kPageReaderThreads = 4;

// Unlike a read of the bytes, this raises no signal if the file was truncated.
bool Populate(std::span<const std::byte> range) {
  const size_t before =
      reinterpret_cast<uintptr_t>(range.data()) % static_cast<size_t>(::sysconf(_SC_PAGESIZE));
  return ::madvise(const_cast<std::byte*>(range.data()) - before, before + range.size(),
                   MADV_POPULATE_READ) == 0;
}

}  // namespace

PageReader::PageReader() {
  if (!Populate({})) return;
  for (int i = 0; i < kPageReaderThreads; ++i) {
    threads_.emplace_back([this] {
      for (auto range = Next(); !range.empty(); range = Next()) Populate(range);
    });
  }
}

PageReader::~PageReader() {
  {
    const MutexLock lock(mutex_);
    ends_ = true;
    changed_.NotifyAll();
  }
  for (std::thread& thread : threads_) thread.join();
}

bool PageReader::Read(std::span<const std::byte> range) {
  if (range.empty()) return true;
  const MutexLock lock(mutex_);
  if (threads_.empty() || added_count_ - taken_count_ == ring_.size()) return false;
  ring_[added_count_++ % ring_.size()] = range;
  changed_.NotifyOne();
  return true;
}

std::span<const std::byte> PageReader::Next() {
  const MutexLock lock(mutex_);
  while (!ends_ && taken_count_ == added_count_) changed_.Wait(mutex_);
  if (ends_) return {};
  return ring_[taken_count_++ % ring_.size()];
}

}  // namespace kvasir
