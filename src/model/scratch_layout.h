// ScratchLayout: hands out aligned pieces of one buffer of working memory.
//
// A runner lays out its pieces twice: with a null base, which measures the buffer, and then in it.
#ifndef KVASIR_MODEL_SCRATCH_LAYOUT_H_
#define KVASIR_MODEL_SCRATCH_LAYOUT_H_

#include <cstddef>

namespace kvasir {

class ScratchLayout {
 public:
  ScratchLayout(std::byte* base, size_t alignment) : base_(base), alignment_(alignment) {}

  // Null while measuring, and for a count of 0.
  template <typename T>
  T* Take(size_t count) {
    T* piece = base_ == nullptr || count == 0 ? nullptr : reinterpret_cast<T*>(base_ + used_);
    used_ += (count * sizeof(T) + alignment_ - 1) / alignment_ * alignment_;
    return piece;
  }
  // Another worker's pieces follow. They start in a new pair of cache lines, because the hardware's
  // prefetcher fetches lines in pairs.
  void NextWorker() { used_ = (used_ + 255) / 128 * 128; }
  size_t used() const { return used_; }

 private:
  std::byte* base_;
  size_t alignment_;
  size_t used_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_SCRATCH_LAYOUT_H_
