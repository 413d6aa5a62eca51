// AdjustedRow: a row of logits after bias, penalties and a grammar's mask.
//
// A row of a large vocabulary takes a megabyte, and penalties change a few dozen values of it. So
// only the blocks (kernels/rows/logits_row.h) with a changed value are copied and get a new
// maximum. The searches read the maxima, and then the few blocks that can hold their answer.
//
// Invariant: the searches give what they would give on a changed copy of the whole row.
// Thread: one at a time. The raw row is never written, so several objects may refer to it.
// Nothing allocates after construction.
#ifndef KVASIR_ENGINE_SAMPLING_ADJUSTED_ROW_H_
#define KVASIR_ENGINE_SAMPLING_ADJUSTED_ROW_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <new>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kernels/rows/best_logits.h"
#include "kernels/rows/logits_row.h"

namespace kvasir {

// An allocator that leaves new elements unwritten.
template <typename T>
struct UnwrittenAllocator : std::allocator<T> {
  template <typename U>
  void construct(U* place) {
    ::new (place) U;
  }
};
// Each worker has several buffers of the vocabulary's size, and most rows need only their first
// pages. Pages that are never written take no memory.
template <typename T>
using RowBuffer = std::vector<T, UnwrittenAllocator<T>>;

class AdjustedRow {
 public:
  explicit AdjustedRow(uint32_t vocab_size);

  // Begins with the values of `raw`, which must stay valid. REQUIRES: it has vocab_size values.
  void Reset(const LogitsRow& raw);
  // The same for a short row of only these values. Its indices are no ids, so TokenAt translates them.
  // Changes of other tokens are only counted.
  void Reset(const BestLogits& best);
  // The value of a token, to be changed. REQUIRES: neither Mask nor a search since Reset.
  float& Change(TokenId token);
  // Sets each token without a bit in `allowed` to -infinity. REQUIRES: no search since Reset.
  void Mask(std::span<const uint64_t> allowed);

  // The searches of kernels/rows/logits_row.h.
  uint32_t ArgMax();
  uint32_t TopK(uint32_t count, std::span<uint32_t> scratch, std::span<uint32_t> out);

  uint32_t size() const { return static_cast<uint32_t>(raw_.values.size()); }
  size_t block_count() const { return LogitsBlocks(size()); }
  TokenId TokenAt(uint32_t index) const {
    return TokenId{static_cast<int32_t>(ids_.empty() ? index : ids_[index])};
  }
  uint32_t unlisted_changes() const { return unlisted_changes_; }
  std::span<const float> block(size_t index) const;
  float value(uint32_t id) const { return block(id / kLogitsBlock)[id % kLogitsBlock]; }
  uint32_t copied_blocks() const { return copied_blocks_; }  // Since Reset.

 private:
  enum class Place : uint8_t { kRaw, kCopy, kForbidden };  // Where the values of a block lie.

  std::span<float> CopyOf(size_t index);
  void Summarize();
  std::span<float> maxima() { return std::span(maxima_).first(block_count()); }

  LogitsRow raw_;
  std::span<const uint32_t> ids_;  // Empty for a whole row.
  float unlisted_ = 0;
  uint32_t unlisted_changes_ = 0;
  bool changed_ = false;
  bool summarized_ = false;  // maxima_ is up to date.
  uint32_t copied_blocks_ = 0;
  std::vector<Place> places_;          // [blocks]
  std::vector<float> maxima_;          // [blocks]
  std::vector<uint32_t> best_blocks_;  // [blocks]
  std::vector<float> forbidden_;       // One block of -infinity.
  RowBuffer<float> copies_;            // [vocab] Copied blocks, each at its own place.
  RowBuffer<float> gathered_;          // [vocab] The best blocks, side by side.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SAMPLING_ADJUSTED_ROW_H_
