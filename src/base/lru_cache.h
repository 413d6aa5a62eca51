// LruCache: a map that evicts its least recently used entries to stay within its limits.
// Thread: one at a time.
#ifndef KVASIR_BASE_LRU_CACHE_H_
#define KVASIR_BASE_LRU_CACHE_H_

#include <cstddef>
#include <cstdint>
#include <list>
#include <map>
#include <utility>

namespace kvasir {

template <typename Key, typename Value>
class LruCache {
 public:
  struct Entry {
    Key key;
    Value value;
    uint64_t bytes;
  };

  explicit LruCache(size_t max_count, uint64_t max_bytes = UINT64_MAX)
      : max_count_(max_count), max_bytes_(max_bytes) {}
  LruCache(const LruCache&) = delete;
  LruCache& operator=(const LruCache&) = delete;

  // Null if the key is absent. Counts as a use. The result is valid until the next Put or Erase.
  const Value* Find(const Key& key) {
    const auto found = index_.find(key);
    if (found == index_.end()) return nullptr;
    entries_.splice(entries_.begin(), entries_, found->second);
    return &found->second->value;
  }

  // Replaces the key's value. A value that is larger than the whole cache is not kept.
  void Put(Key key, Value value, uint64_t bytes = 0) {
    Erase(key);
    if (bytes > max_bytes_) return;
    entries_.push_front({key, std::move(value), bytes});
    index_.emplace(std::move(key), entries_.begin());
    bytes_ += bytes;
    while (entries_.size() > max_count_ || bytes_ > max_bytes_) Erase(entries_.back().key);
  }

  void Erase(const Key& key) {
    const auto found = index_.find(key);
    if (found == index_.end()) return;
    bytes_ -= found->second->bytes;
    entries_.erase(found->second);
    index_.erase(found);
  }

  template <typename Predicate>
  void EraseIf(Predicate matches) {
    for (auto next = entries_.begin(); next != entries_.end();) {
      if (const Key& key = (next++)->key; matches(key)) Erase(key);
    }
  }

  // Erases the keys from `first` on, in their order, for as long as they match. O(those).
  template <typename Predicate>
  void EraseFrom(const Key& first, Predicate matches) {
    for (auto next = index_.lower_bound(first); next != index_.end() && matches(next->first);) {
      Erase((next++)->first);
    }
  }

  const std::list<Entry>& entries() const { return entries_; }  // The most recently used first.
  uint64_t bytes() const { return bytes_; }

 private:
  const size_t max_count_;
  const uint64_t max_bytes_;
  uint64_t bytes_ = 0;
  std::list<Entry> entries_;
  std::map<Key, typename std::list<Entry>::iterator> index_;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_LRU_CACHE_H_
