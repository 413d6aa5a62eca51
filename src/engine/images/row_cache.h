// RowCache: the rows of the units that were used last, within a number of bytes.
// Thread: one at a time.
#ifndef KVASIR_ENGINE_IMAGES_ROW_CACHE_H_
#define KVASIR_ENGINE_IMAGES_ROW_CACHE_H_

#include <cstdint>
#include <iterator>
#include <list>
#include <map>
#include <utility>

#include "engine/stores/stored_values.h"

namespace kvasir {

class RowCache {
 public:
  explicit RowCache(uint64_t max_bytes) : max_bytes_(max_bytes) {}

  // Null if the rows are not cached. Counts as a use.
  StoredValue Find(const BlockHash& root, const BlockHash& name) {
    const auto found = index_.find({root, name});
    if (found == index_.end()) return nullptr;
    entries_.splice(entries_.end(), entries_, found->second);
    return found->second->rows;
  }

  // Evicts the least recently used rows as needed. Rows that are larger than the cache are not kept.
  void Add(const BlockHash& root, const BlockHash& name, StoredValue rows) {
    if (rows->size() > max_bytes_ || Find(root, name) != nullptr) return;
    bytes_ += rows->size();
    entries_.push_back({{root, name}, std::move(rows)});
    index_.emplace(entries_.back().key, std::prev(entries_.end()));
    while (bytes_ > max_bytes_) Erase(entries_.begin());
  }

  void DropRoot(const BlockHash& root) {
    auto each = index_.lower_bound({root, BlockHash()});
    while (each != index_.end() && each->first.first == root) Erase((each++)->second);
  }

  uint64_t bytes() const { return bytes_; }

 private:
  using Key = std::pair<BlockHash, BlockHash>;  // Root and name.
  struct Entry {
    Key key;
    StoredValue rows;
  };

  void Erase(std::list<Entry>::iterator entry) {
    bytes_ -= entry->rows->size();
    index_.erase(entry->key);
    entries_.erase(entry);
  }

  const uint64_t max_bytes_;
  uint64_t bytes_ = 0;
  std::list<Entry> entries_;  // The least recently used first.
  std::map<Key, std::list<Entry>::iterator> index_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_IMAGES_ROW_CACHE_H_
