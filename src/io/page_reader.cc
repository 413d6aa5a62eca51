#include "io/page_reader.h"

#include "io/mapped_file.h"

namespace kvasir {
namespace {

constexpr int kPageReaderThreads = 4;

}  // namespace

PageReader::PageReader() {
  if (PopulatePages({}) != 0) return;
  for (int i = 0; i < kPageReaderThreads; ++i) {
    threads_.emplace_back([this] {
      for (auto range = Next(); !range.empty(); range = Next()) PopulatePages(range);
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
