// Which cached block is evicted first when memory is needed.
//
// A block has one rank, computed when the last sequence that used it lets go of it. The smallest
// rank is evicted first; of equal ranks the block that has been unreferenced longest.
//   lru   the same rank for all
//   lfu   how many sequences have used the block
//   gdsf  floor + uses * cost of computing the block again. The floor is the rank of the last block
//         that was evicted, so that a block which is no longer used falls behind.
//         A finished chat has more uses than one that has just begun. So if the smallest rank belongs
//         to a running chat (turn_gaps.h), the block that has been unreferenced longest goes instead.
// Thread: engine thread. Nothing allocates after construction.
// Source: Cherkasova 1998, HPL-98-69R1 (GDSF).
#ifndef KVASIR_KV_EVICTION_H_
#define KVASIR_KV_EVICTION_H_

#include <algorithm>
#include <cstdint>
#include <optional>
#include <queue>
#include <string_view>
#include <vector>

namespace kvasir {

enum class KvEvict : uint8_t { kLru, kLfu, kGdsf };
inline constexpr KvEvict kAllKvEvicts[] = {KvEvict::kLru, KvEvict::kLfu, KvEvict::kGdsf};

std::string_view KvEvictName(KvEvict evict);  // "lru", "lfu", "gdsf".
std::optional<KvEvict> KvEvictFromName(std::string_view name);

class EvictionRule {
 public:
  explicit EvictionRule(KvEvict evict) : evict_(evict) {}

  bool spares_running_chats() const { return evict_ == KvEvict::kGdsf; }

  // The rank of a block of `tokens` tokens that follow `depth` others. Ranks are compared as
  // integers.
  uint64_t Rank(uint32_t uses, uint32_t depth, uint32_t tokens) const;
  // A block of this rank was evicted because its memory was needed.
  void NoteEvicted(uint64_t rank);

  // A token at depth d costs 1 + d * depth_cost to compute. Until this is called, depth_cost is
  // that of a model whose attention takes as long as its matrices at depth 24,576.
  void SetDepthCost(double depth_cost) { depth_cost_ = depth_cost; }

 private:
  KvEvict evict_;
  double depth_cost_ = 1.0 / 24576;
  double floor_ = 0.0;
};

// A set of items 0..item_count-1 with priorities that hands out the smallest one: an indexed binary
// heap, from which any item can be removed in O(log n). Ties go to the smaller stamp, then to the
// smaller item, so that the order never depends on history.
class EvictionHeap {
 public:
  explicit EvictionHeap(uint32_t item_count);

  uint32_t size() const { return static_cast<uint32_t>(heap_.size()); }
  bool empty() const { return heap_.empty(); }
  bool Contains(uint32_t item) const { return position_[item] != kAbsent; }

  void Push(uint32_t item, uint64_t priority, uint64_t stamp = 0);  // REQUIRES: item is absent.
  void Remove(uint32_t item);                                       // REQUIRES: item is present.
  uint32_t Top() const;                                             // REQUIRES: not empty. O(1).

  // Calls visit(item) for the smallest ones in their order, until it returns false.
  template <typename Visit>
  void VisitInOrder(const Visit& visit) const {
    const auto later = [this](uint32_t a, uint32_t b) { return Before(heap_[b], heap_[a]); };
    std::priority_queue<uint32_t, std::vector<uint32_t>, decltype(later)> next(later);
    if (!empty()) next.push(0);
    while (!next.empty() && visit(heap_[next.top()].item)) {
      const uint32_t first_child = 2 * next.top() + 1;
      next.pop();
      for (uint32_t child = first_child; child < std::min(first_child + 2, size()); ++child)
        next.push(child);
    }
  }

  uint64_t comparisons() const { return comparisons_; }  // How often entries were compared.

  void CheckInvariants() const;

 private:
  static constexpr uint32_t kAbsent = 0xFFFFFFFFu;
  struct Entry {
    uint64_t priority;
    uint64_t stamp;
    uint32_t item;
  };
  static bool Before(const Entry& a, const Entry& b) {
    if (a.priority != b.priority) return a.priority < b.priority;
    return a.stamp != b.stamp ? a.stamp < b.stamp : a.item < b.item;
  }
  void Place(uint32_t index, const Entry& entry);
  void SiftUp(uint32_t index);
  void SiftDown(uint32_t index);

  std::vector<Entry> heap_;         // [size], the smallest first.
  std::vector<uint32_t> position_;  // [item_count]; index into heap_, or kAbsent.
  uint64_t comparisons_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KV_EVICTION_H_
