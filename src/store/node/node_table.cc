#include "store/node/node_table.h"

#include <algorithm>
#include <utility>

#include "store/node/block_label.h"

namespace kvasir {

std::optional<BlockBuffer> NodeTable::Allocate(size_t bytes) {
  if (bytes > memory_.bytes()) return std::nullopt;
  std::optional<BlockBuffer> buffer = memory_.Take(bytes);
  // The memory of an evicted block that is being sent or written is not free yet, and free ranges
  // may be too short. After a while more evictions would only empty the table.
  const size_t most = std::max(4 * bytes, memory_.bytes() / 8);
  size_t evicted = 0;
  while (!buffer.has_value() && evicted < most) {
    const std::optional<DiskIndex::Entry> victim = index_.TakeVictim();
    if (!victim.has_value()) break;
    evicted += victim->bytes;
    ++evicted_blocks_;
    held_.erase(victim->name);
    buffer = memory_.Take(bytes);
  }
  if (!buffer.has_value()) ++refusal_count_;
  return buffer;
}

void NodeTable::Insert(const DiskIndex::Entry& entry, BlockBuffer buffer) {
  index_.Insert(entry);
  held_.insert_or_assign(entry.name, Held{std::move(buffer), entry.bytes, entry.root});
}

std::optional<BlockBuffer> NodeTable::Get(const BlockHash& name, size_t bytes) const {
  const auto found = held_.find(name);
  if (found == held_.end() || found->second.bytes != bytes) return std::nullopt;
  return found->second.buffer.Share();
}

std::optional<size_t> NodeTable::SizeOf(const BlockHash& name) const {
  const auto found = held_.find(name);
  return found == held_.end() ? std::nullopt : std::optional(found->second.bytes);
}

std::vector<DiskIndex::Entry> NodeTable::List(const BlockHash& from, size_t count) const {
  std::vector<DiskIndex::Entry> entries;
  for (auto at = held_.lower_bound(from); at != held_.end() && entries.size() < count; ++at) {
    entries.push_back({at->first, at->second.root, at->second.bytes, index_.StampOf(at->first)});
  }
  return entries;
}

std::vector<DiskIndex::Entry> NodeTable::WrittenUntil(const std::set<BlockHash>& roots,
                                                      TimeUs time) const {
  std::vector<DiskIndex::Entry> entries;
  for (const auto& [name, held] : held_) {
    if (roots.contains(held.root) && BlockLabel::Read(held.buffer.bytes()).written_at <= time)
      entries.push_back({name, held.root});
  }
  return entries;
}

void NodeTable::Erase(const BlockHash& name) {
  index_.Erase(name);
  held_.erase(name);
}

void NodeTable::EraseRoot(const BlockHash& root) {
  index_.EraseRoot(root);
  std::erase_if(held_, [this](const auto& each) { return !index_.Contains(each.first); });
}

}  // namespace kvasir
