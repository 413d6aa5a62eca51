// HugeBuffer: a large, zeroed piece of memory that asks the system for huge pages (2 MiB).
//
// For weights, KV blocks and large scratch memory: reading from huge pages is 1.1 to 1.4 times as
// fast. The system provides each page when it is first touched. Thread: immutable after
// construction; the owner decides who may access the bytes.
#ifndef KVASIR_BASE_HUGE_BUFFER_H_
#define KVASIR_BASE_HUGE_BUFFER_H_

#include <cstddef>
#include <span>

#include "base/status.h"

namespace kvasir {

inline constexpr size_t kHugePageBytes = size_t{2} << 20;

class HugeBuffer {
 public:
  HugeBuffer() = default;
  ~HugeBuffer();
  HugeBuffer(HugeBuffer&& other) noexcept;
  HugeBuffer& operator=(HugeBuffer&& other) noexcept;

  // kResourceExhausted if the system refuses. `size` may be 0.
  static StatusOr<HugeBuffer> Allocate(size_t size);

  // Gives the whole pages of [begin, end) back to the system; they read as zeros from now on.
  void Discard(size_t begin, size_t end);
  // The same for a buffer whose used part has shrunk from `end` to `begin` bytes. Both are rounded up
  // to huge pages, because the system would fill a part of one again.
  void DiscardEnd(size_t begin, size_t end);

  std::byte* data() const { return data_; }
  size_t size() const { return size_; }
  std::span<std::byte> bytes() const { return {data_, size_}; }

 private:
  std::byte* data_ = nullptr;
  size_t size_ = 0;
  size_t mapped_size_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_HUGE_BUFFER_H_
