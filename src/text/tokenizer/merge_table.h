// MergeTable: the merges of a BPE vocabulary, by the pair of tokens that they join.
//
// An open-addressing table that is at most half full. Thread: immutable after Read.
#ifndef KVASIR_TEXT_TOKENIZER_MERGE_TABLE_H_
#define KVASIR_TEXT_TOKENIZER_MERGE_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/tokenizer/bpe_merge.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {

class MergeTable {
 public:
  // `merges` are "left right", best first. InvalidArgument: a merge is malformed, or names a token that
  // does not exist. One that names a special token is an error in byte-level vocabularies. The others
  // list every way to split their tokens, so there it is left out.
  static StatusOr<MergeTable> Read(const Vocabulary& vocabulary,
                                   std::span<const std::string_view> merges);

  // Whether the two may merge; a symbol without a token never does.
  bool Find(const MergeSymbol& left, const MergeSymbol& right, MergeCandidate* candidate) const {
    if (left.id < 0 || right.id < 0) return false;
    const Slot& slot = slots_[PlaceOf(Pair(left.id, right.id))];
    *candidate = slot.merge;
    return slot.pair != kNoPair;
  }

 private:
  static constexpr uint64_t kNoPair = ~uint64_t{0};
  struct Slot {
    uint64_t pair = kNoPair;
    MergeCandidate merge;
  };

  static uint64_t Pair(int32_t left, int32_t right) {
    return static_cast<uint64_t>(static_cast<uint32_t>(left)) << 32 | static_cast<uint32_t>(right);
  }
  // The slot that holds `pair`, or the empty one where it belongs.
  size_t PlaceOf(uint64_t pair) const {
    const uint64_t mixed = pair * 0x9E3779B97F4A7C15ull;
    size_t i = (mixed ^ mixed >> 32) & mask_;
    while (slots_[i].pair != kNoPair && slots_[i].pair != pair) i = (i + 1) & mask_;
    return i;
  }

  std::vector<Slot> slots_;  // A power of two.
  size_t mask_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_MERGE_TABLE_H_
