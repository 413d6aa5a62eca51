#include "store/node/node_table.h"

#include <algorithm>
#include <utility>

namespace kvasir {

std::optional<BlockBuffer> NodeTable::Allocate(size_t bytes) {
  if (bytes > memory_.bytes()) return std::nullopt;
  std::optional<BlockBuffer> buffer;
  do {
    FreeErased();
    buffer = memory_.Take(bytes);
  } while (!buffer.has_value() && has_erased());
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
  held_.insert_or_assign(entry.name, std::move(buffer));
}

std::optional<BlockBuffer> NodeTable::Get(const BlockHash& name, size_t bytes) const {
  if (SizeOf(name) != bytes) return std::nullopt;
  return held_.at(name).Share();
}

std::optional<size_t> NodeTable::SizeOf(const BlockHash& name) const {
  const std::optional<DiskIndex::Entry> entry = index_.Find(name);
  return entry.has_value() ? std::optional(entry->bytes) : std::nullopt;
}

std::vector<DiskIndex::Entry> NodeTable::List(const BlockHash& from, size_t count) const {
  return index_.List(from, count);
}

bool NodeTable::AnyBlock(
    const BlockHash& root,
    const std::function<bool(const BlockHash& name, const BlockLabel&)>& test) const {
  return index_.AnyBlock(root, [&](const BlockHash& name) {
    return test(name, BlockLabel::Read(held_.at(name).bytes()));
  });
}

void NodeTable::Erase(const BlockHash& name) {
  index_.Erase(name);
  held_.erase(name);
}

void NodeTable::FreeErased() {
  for (const BlockHash& name : index_.FreeErased()) held_.erase(name);
}

}  // namespace kvasir
