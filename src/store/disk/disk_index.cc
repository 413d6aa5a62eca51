#include "store/disk/disk_index.h"

#include <algorithm>

namespace kvasir {

std::vector<DiskIndex::Entry> DiskIndex::List() const {
  std::vector<Entry> all;
  all.reserve(entries_.size());
  for (const auto& [name, entry] : entries_) all.push_back(entry);
  return all;
}

void DiskIndex::Insert(const Entry& entry) {
  Erase(entry.name);
  entries_.emplace(entry.name, entry);
  order_.insert(RankOf(entry));
  bytes_ += entry.bytes;
}

bool DiskIndex::Erase(const BlockHash& name) {
  const auto found = entries_.find(name);
  if (found == entries_.end()) return false;
  order_.erase(RankOf(found->second));
  bytes_ -= found->second.bytes;
  entries_.erase(found);
  return true;
}

std::optional<TimeUs> DiskIndex::Use(const BlockHash& name, TimeUs stamp) {
  const auto found = entries_.find(name);
  if (found == entries_.end()) return std::nullopt;
  Entry& entry = found->second;
  const TimeUs before = entry.stamp;
  order_.erase(RankOf(entry));
  ++entry.uses;
  entry.stamp = std::max(before, stamp);
  order_.insert(RankOf(entry));
  return before;
}

std::optional<DiskIndex::Entry> DiskIndex::TakeVictim() {
  if (order_.empty()) return std::nullopt;
  const Entry victim = entries_.at(std::get<BlockHash>(*order_.begin()));
  Erase(victim.name);
  return victim;
}

void DiskIndex::EraseRoot(const BlockHash& root) {
  for (auto each = entries_.begin(); each != entries_.end();) {
    const Entry& entry = (each++)->second;  // Erase invalidates only what it erases.
    if (entry.root == root) Erase(BlockHash(entry.name));
  }
}

}  // namespace kvasir
