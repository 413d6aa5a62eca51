#include "store/disk/disk_index.h"

#include <absl/container/btree_set.h>
#include <endian.h>

#include <algorithm>
#include <array>
#include <boost/unordered/unordered_flat_map.hpp>
#include <list>
#include <map>
#include <type_traits>
#include <utility>

namespace kvasir {

// Each block is stored once, in the list of its root. Hash tables and a B-tree refer to it.
struct DiskIndex::Table {
  struct Root;
  struct Block {
    BlockHash name;
    Root* root = nullptr;
    uint64_t bytes = 0;
    TimeUs stamp = 0;
    uint64_t uses = 0;
    uint64_t priority = 0;

    Entry entry() const { return {name, *root->name, bytes, stamp, uses}; }
  };
  using Place = std::list<Block>::iterator;
  struct Root {
    const BlockHash* name = nullptr;  // Its key in `roots`; nullptr once it is erased.
    std::list<Block> blocks;
    uint64_t bytes = 0;

    bool is_erased() const { return name == nullptr; }
  };
  using Roots = std::map<BlockHash, Root>;

  // Compares as the name does. Its first bytes decide nearly every comparison without a cache miss.
  struct Name {
    explicit Name(const BlockHash& name) : start(be64toh(HashOfName()(name))), whole(&name) {}
    bool operator<(const Name& other) const {
      if (start != other.start) return start < other.start;
      return whole != other.whole && *whole < *other.whole;
    }
    bool operator==(const Name& other) const {
      return start == other.start && *whole == *other.whole;
    }
    friend size_t hash_value(const Name& name) { return name.start; }

    uint64_t start;
    const BlockHash* whole;
  };
  using Shard = boost::unordered_flat_map<Name, Place>;
  struct Rank {
    using absl_btree_prefer_linear_node_search = std::true_type;

    bool operator<(const Rank& other) const {
      if (priority != other.priority) return priority < other.priority;
      return stamp != other.stamp ? stamp < other.stamp : name < other.name;
    }

    uint64_t priority;
    TimeUs stamp;
    Name name;
  };

  static Rank RankOf(const Block& block) { return {block.priority, block.stamp, Name(block.name)}; }

  // nullptr also for a block of an erased root.
  Block* Find(const BlockHash& name) const {
    const Shard& shard = by_name[name.bytes[0]];
    const auto found = shard.find(Name(name));
    return found == shard.end() || found->second->root->is_erased() ? nullptr : &*found->second;
  }

  Roots roots;                                 // None is empty.
  std::vector<Roots::node_type> erased_roots;  // Their blocks are still in `by_name` and `by_rank`.
  // By the first byte of the name, so that neither growing nor listing touches all blocks at once.
  std::array<Shard, 256> by_name;
  absl::btree_set<Rank> by_rank;
};

DiskIndex::DiskIndex(bool by_uses) : by_uses_(by_uses), table_(std::make_unique<Table>()) {}
DiskIndex::DiskIndex(DiskIndex&&) noexcept = default;
DiskIndex& DiskIndex::operator=(DiskIndex&&) noexcept = default;
DiskIndex::~DiskIndex() = default;

uint64_t DiskIndex::PriorityOf(uint64_t uses) const {
  return by_uses_ ? age_ + std::min(uses, kMaxCountedUses) : 0;
}

bool DiskIndex::Contains(const BlockHash& name) const { return table_->Find(name) != nullptr; }

std::optional<DiskIndex::Entry> DiskIndex::Find(const BlockHash& name) const {
  const Table::Block* const block = table_->Find(name);
  return block == nullptr ? std::nullopt : std::optional(block->entry());
}

std::vector<DiskIndex::Entry> DiskIndex::List(const BlockHash& from, size_t count) const {
  std::vector<Entry> entries;
  entries.reserve(std::min<size_t>(count, blocks_));
  const Table::Name first(from);
  std::vector<std::pair<Table::Name, Table::Place>> heap;
  const auto is_later = [](const auto& a, const auto& b) { return b.first < a.first; };
  for (size_t i = from.bytes[0]; i < table_->by_name.size() && entries.size() < count; ++i) {
    if (table_->by_name[i].empty()) continue;
    for (const auto& [name, block] : table_->by_name[i]) {
      if (!(name < first)) heap.emplace_back(name, block);
    }
    std::ranges::make_heap(heap, is_later);
    for (; !heap.empty() && entries.size() < count; heap.pop_back()) {
      std::ranges::pop_heap(heap, is_later);
      const Table::Block& block = *heap.back().second;
      if (!block.root->is_erased()) entries.push_back(block.entry());
    }
  }
  return entries;
}

std::vector<BlockHash> DiskIndex::Roots() const {
  std::vector<BlockHash> names;
  for (const auto& [name, root] : table_->roots) names.push_back(name);
  return names;
}

bool DiskIndex::AnyBlock(const BlockHash& root,
                         const std::function<bool(const BlockHash&)>& test) const {
  const auto found = table_->roots.find(root);
  return found != table_->roots.end() &&
         std::ranges::any_of(found->second.blocks, test, &Table::Block::name);
}

TimeUs DiskIndex::victim_stamp() const { return blocks_ == 0 ? 0 : table_->by_rank.begin()->stamp; }

void DiskIndex::Insert(const Entry& entry) {
  Erase(entry.name);
  auto& [root_name, root] = *table_->roots.try_emplace(entry.root).first;
  root.name = &root_name;
  const auto block = root.blocks.insert(
      root.blocks.end(),
      {entry.name, &root, entry.bytes, entry.stamp, entry.uses, PriorityOf(entry.uses)});
  table_->by_name[entry.name.bytes[0]].insert({Table::Name(block->name), block});
  table_->by_rank.insert(Table::RankOf(*block));
  root.bytes += entry.bytes;
  bytes_ += entry.bytes;
  ++blocks_;
}

// This also frees a block of an erased root.
bool DiskIndex::Erase(const BlockHash& name) {
  Table::Shard& shard = table_->by_name[name.bytes[0]];
  const auto found = shard.find(Table::Name(name));
  if (found == shard.end()) return false;
  const Table::Place block = found->second;
  Table::Root& root = *block->root;
  const uint64_t bytes = block->bytes;
  shard.erase(found);
  table_->by_rank.erase(Table::RankOf(*block));
  root.blocks.erase(block);
  if (root.is_erased()) return false;
  root.bytes -= bytes;
  bytes_ -= bytes;
  --blocks_;
  if (root.blocks.empty()) table_->roots.erase(BlockHash(*root.name));
  return true;
}

std::optional<TimeUs> DiskIndex::Use(const BlockHash& name, TimeUs stamp) {
  Table::Block* const block = table_->Find(name);
  if (block == nullptr) return std::nullopt;
  const TimeUs before = block->stamp;
  table_->by_rank.erase(Table::RankOf(*block));
  block->priority = PriorityOf(++block->uses);
  block->stamp = std::max(before, stamp);
  table_->by_rank.insert(Table::RankOf(*block));
  return before;
}

std::optional<DiskIndex::Entry> DiskIndex::TakeVictim() {
  std::optional<Entry> victim;
  while (blocks_ > 0 && !victim.has_value()) {
    const auto [priority, stamp, name] = *table_->by_rank.begin();
    victim = Find(*name.whole);
    Erase(BlockHash(*name.whole));
    age_ = priority;
  }
  return victim;
}

void DiskIndex::EraseRoot(const BlockHash& root) {
  Table::Roots::node_type erased = table_->roots.extract(root);
  if (erased.empty()) return;
  erased.mapped().name = nullptr;
  bytes_ -= erased.mapped().bytes;
  blocks_ -= erased.mapped().blocks.size();
  table_->erased_roots.push_back(std::move(erased));
}

bool DiskIndex::has_erased() const { return !table_->erased_roots.empty(); }

std::vector<BlockHash> DiskIndex::FreeErased() {
  std::vector<BlockHash> names;
  while (has_erased() && names.size() < kSliceBlocks) {
    const std::list<Table::Block>& blocks = table_->erased_roots.back().mapped().blocks;
    if (!blocks.empty()) Erase(names.emplace_back(blocks.front().name));
    if (blocks.empty()) table_->erased_roots.pop_back();
  }
  return names;
}

}  // namespace kvasir
