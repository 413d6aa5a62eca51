// BpeMerge: the merge loop that byte-level BPE and SentencePiece-BPE share.
//
// It starts from one symbol per character or byte. As long as two neighbours may merge, it merges
// the pair with the best priority, the leftmost among equals. The caller's Rules say which pairs
// may merge. Candidate pairs wait in a heap; a stale entry is dropped when it comes up.
//
// The heap takes up to 60 bytes for each byte, and a word may be as long as a request. So a long
// word is merged window by window, with the same result. A list of symbols is the result for its
// text exactly if each two neighbours are the result for theirs: the first merge across a border
// would also happen with these two alone. Each window begins a few symbols before the end of the
// result so far. If its first symbol comes out as before, all neighbours fit. If not, the window
// begins further back.
//
// Source: Sennrich, Haddow, Birch 2016 (arXiv:1508.07909); Kudo, Richardson 2018
// (arXiv:1808.06226).
#ifndef KVASIR_TEXT_TOKENIZER_BPE_MERGE_H_
#define KVASIR_TEXT_TOKENIZER_BPE_MERGE_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <utility>
#include <vector>

#include "base/stop_check.h"

namespace kvasir {

struct MergeSymbol {
  int32_t id = -1;      // Token, or -1 when the vocabulary has none for this text.
  uint32_t length = 0;  // Bytes.
};

struct MergeCandidate {
  uint32_t priority = 0;  // Lower merges first.
  int32_t id = -1;        // What the pair becomes.
};

// The working memory for one text, kept between its words so that short ones allocate nothing.
class BpeMerge {
 public:
  static constexpr uint32_t kWindowBytes = 8 << 10;

  explicit BpeMerge(StopCheck stop = {}, uint32_t window_bytes = kWindowBytes)
      : stop_(std::move(stop)), window_bytes_(window_bytes) {}

  // Merges a word of `size` bytes until no pair is left that may merge.
  //   first(offset) returns the symbol that begins there before any merge.
  //   rules(left, right, offset, length, MergeCandidate*) says whether the neighbours `left` and
  //   `right`, together the bytes [offset, offset + length), may merge.
  //   emit(symbol, offset) gets the symbols that are left, in order; none once stopped() is true.
  // REQUIRES: size < 2^31.
  template <typename First, typename Rules, typename Emit>
  void Run(size_t size, const First& first, const Rules& rules, const Emit& emit);

  // Counts `bytes` of text as done, and asks the StopCheck after each window's worth of them.
  void Spend(size_t bytes) {
    unchecked_bytes_ += bytes;
    if (unchecked_bytes_ < window_bytes_) return;
    unchecked_bytes_ = 0;
    stopped_ = stopped_ || (stop_ && stop_());
  }
  bool stopped() const { return stopped_; }

  // The costs that tests bound: candidates that went through the heap since construction, and the
  // most that it had room for.
  uint64_t heap_operations() const { return heap_operations_; }
  size_t heap_capacity() const { return heap_.capacity(); }

 private:
  static constexpr uint32_t kNoSymbol = 0xFFFFFFFFu;

  // A symbol is addressed by the offset of its first byte in the window. Its right neighbour begins
  // where it ends, so only the left neighbour is stored.
  struct Slot {
    MergeSymbol symbol;  // Length 0: swallowed by a symbol further left.
    uint32_t left = kNoSymbol;
  };
  struct Entry {
    uint64_t key;     // priority << 32 | offset of the left symbol: ties go to the leftmost pair.
    uint32_t length;  // The pair's length. If it differs later, one of the two has changed.
    int32_t id;
  };
  struct Later {
    bool operator()(const Entry& a, const Entry& b) const { return a.key > b.key; }
  };

  // Makes the symbols that begin in [begin, end) of the word the window.
  template <typename First>
  void Fill(uint32_t begin, uint32_t end, const First& first);
  template <typename Rules>
  void MergeWindow(const Rules& rules);
  template <typename Rules>
  bool MakeEntry(const Rules& rules, uint32_t offset, Entry* entry) const;
  template <typename First, typename Rules>
  std::deque<MergeSymbol> MergeLongWord(uint32_t size, const First& first, const Rules& rules);

  const StopCheck stop_;
  const uint32_t window_bytes_;
  std::vector<Slot> slots_;  // By offset in the window; meaningful where a symbol begins.
  std::vector<Entry> heap_;  // Smallest key in front.
  uint32_t begin_ = 0;       // The window's offset in the word.
  uint32_t size_ = 0;        // The window's bytes.
  size_t unchecked_bytes_ = 0;
  bool stopped_ = false;
  uint64_t heap_operations_ = 0;
};

template <typename First, typename Rules, typename Emit>
void BpeMerge::Run(size_t size, const First& first, const Rules& rules, const Emit& emit) {
  if (size <= window_bytes_) {
    Fill(0, static_cast<uint32_t>(size), first);
    MergeWindow(rules);
    for (uint32_t at = 0; at < size_ && !stopped_; at += slots_[at].symbol.length) {
      emit(slots_[at].symbol, at);
    }
    return;
  }
  uint32_t offset = 0;
  for (const MergeSymbol& symbol : MergeLongWord(static_cast<uint32_t>(size), first, rules)) {
    emit(symbol, offset);
    offset += symbol.length;
  }
}

template <typename First, typename Rules>
std::deque<MergeSymbol> BpeMerge::MergeLongWord(uint32_t size, const First& first,
                                                const Rules& rules) {
  std::deque<MergeSymbol> result;  // For the bytes [0, done).
  for (uint32_t done = 0; done < size; done = begin_ + size_) {
    size_t kept = result.size();
    uint32_t begin = done;
    for (size_t back = 2;; back *= 2) {
      for (size_t i = 0; i < back && kept > 0; ++i) begin -= result[--kept].length;
      Fill(begin, std::min(size, done + window_bytes_), first);
      MergeWindow(rules);
      if (stopped_) return {};
      if (kept == 0 || slots_[0].symbol.length == result[kept].length) break;
    }
    result.resize(kept);
    for (uint32_t at = 0; at < size_; at += slots_[at].symbol.length) {
      result.push_back(slots_[at].symbol);
    }
  }
  return result;
}

template <typename First>
void BpeMerge::Fill(uint32_t begin, uint32_t end, const First& first) {
  if (slots_.size() < end - begin) slots_.resize(end - begin);
  begin_ = begin;
  size_ = 0;
  for (uint32_t last = kNoSymbol; begin + size_ < end; size_ += slots_[last].symbol.length) {
    slots_[size_] = {first(begin + size_), last};
    last = size_;
  }
}

template <typename Rules>
bool BpeMerge::MakeEntry(const Rules& rules, uint32_t offset, Entry* entry) const {
  const MergeSymbol& left = slots_[offset].symbol;
  const uint32_t right_offset = offset + left.length;
  if (right_offset >= size_) return false;
  const MergeSymbol& right = slots_[right_offset].symbol;
  MergeCandidate candidate;
  const uint32_t length = left.length + right.length;
  if (!rules(left, right, begin_ + offset, length, &candidate)) return false;
  *entry = {static_cast<uint64_t>(candidate.priority) << 32 | offset, length, candidate.id};
  return true;
}

template <typename Rules>
void BpeMerge::MergeWindow(const Rules& rules) {
  Entry entry{};
  for (uint32_t offset = 0; offset < size_; offset += slots_[offset].symbol.length) {
    if (MakeEntry(rules, offset, &entry)) heap_.push_back(entry);
  }
  heap_operations_ += heap_.size();
  std::make_heap(heap_.begin(), heap_.end(), Later());
  const auto push = [&](uint32_t offset) {
    if (!MakeEntry(rules, offset, &entry)) return;
    heap_.push_back(entry);
    std::push_heap(heap_.begin(), heap_.end(), Later());
    ++heap_operations_;
  };
  while (!heap_.empty()) {
    const Entry best = heap_.front();
    std::pop_heap(heap_.begin(), heap_.end(), Later());
    heap_.pop_back();
    const uint32_t offset = static_cast<uint32_t>(best.key);
    MergeSymbol& left = slots_[offset].symbol;
    // A symbol only ever grows to the right or vanishes, so an unchanged total length means that
    // both halves are the ones the entry was made for.
    if (left.length == 0 || left.length >= best.length) continue;
    MergeSymbol& right = slots_[offset + left.length].symbol;
    if (left.length + right.length != best.length) continue;
    right.length = 0;
    left = {best.id, best.length};
    const uint32_t next = offset + best.length;
    if (next < size_) slots_[next].left = offset;
    if (slots_[offset].left != kNoSymbol) push(slots_[offset].left);
    push(offset);
  }
  Spend(size_);
}

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_BPE_MERGE_H_
