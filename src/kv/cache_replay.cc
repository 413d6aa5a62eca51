#include "kv/cache_replay.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace kvasir {

void RequestTrace::Add(std::span<const TokenId> ids) {
  uint64_t before = 0;  // Block before + 1.
  BlockHash parent{};
  for (const TokenId id : ids) {
    KV_CHECK_GE(Index(id), 0);
    const uint64_t key = before << 32 | static_cast<uint32_t>(Index(id));
    const auto [it, is_new] = known_.emplace(key, block_count());
    if (is_new) {
      ids_.push_back(id);
      hashes_.push_back(ChildHash(parent, std::span(&id, 1)));
    }
    blocks_.push_back(it->second);
    before = uint64_t{it->second} + 1;
    parent = hashes_[it->second];
  }
  ends_.push_back(blocks_.size());
  longest_ = std::max(longest_, static_cast<uint32_t>(ids.size()));
}

std::span<const uint32_t> RequestTrace::request(size_t index) const {
  KV_CHECK_LT(index, ends_.size());
  return std::span(blocks_).subspan(begin(index), ends_[index] - begin(index));
}

namespace {

uint32_t CapacityOf(const RequestTrace& trace, const ReplayOptions& options) {
  KV_CHECK_GT(options.capacity, 0u);
  KV_CHECK_GT(trace.block_count(), 0u);
  return static_cast<uint32_t>(std::min<uint64_t>(options.capacity, trace.block_count()));
}

PrefixTree::Options TreeOptions(uint32_t capacity, const ReplayOptions& replay) {
  PrefixTree::Options options;
  options.block_tokens = 1;
  options.block_counts = {capacity};
  options.evict = replay.evict.value_or(KvEvict::kLru);
  return options;
}

std::vector<uint64_t> NextUses(const RequestTrace& trace) {
  std::vector<uint64_t> next(trace.reference_count());
  std::vector<uint64_t> last(trace.block_count(), UINT64_MAX);
  for (size_t i = trace.request_count(); i > 0; --i) {
    const std::span<const uint32_t> request = trace.request(i - 1);
    for (size_t d = request.size(); d > 0; --d) {
      const size_t reference = trace.begin(i - 1) + d - 1;
      next[reference] = std::exchange(last[request[d - 1]], reference);
    }
  }
  return next;
}

}  // namespace

CacheReplay::CacheReplay(const RequestTrace& trace, const ReplayOptions& options)
    : trace_(trace),
      options_(options),
      capacity_(CapacityOf(trace, options)),
      tree_(TreeOptions(capacity_, options)) {
  tree_.SetDepthCost(options.depth_cost);
  root_ = tree_.AcquireRoot(BlockHash{});
  for (uint32_t i = capacity_; i > 0; --i) free_.push_back(BlockId{i - 1});
  if (!options.evict.has_value()) next_use_ = NextUses(trace);
  path_.reserve(trace.longest());
}

double CacheReplay::progress() const {
  return static_cast<double>(trace_.begin(next_)) /
         static_cast<double>(std::max<size_t>(1, trace_.reference_count()));
}

double CacheReplay::Cost(size_t depth) const {
  return 1.0 + static_cast<double>(depth) * options_.depth_cost;
}

// nullopt if all blocks belong to the request itself.
std::optional<BlockId> CacheReplay::TakeBlock() {
  if (free_.empty()) {
    const std::optional<NodeId> victim = tree_.Victim(0);
    if (!victim.has_value()) return std::nullopt;
    free_.push_back(tree_.block(*victim, 0));
    tree_.NoteEviction(*victim);
    tree_.Erase(*victim);
  }
  const BlockId block = free_.back();
  free_.pop_back();
  return block;
}

void CacheReplay::Step() {
  const std::span<const uint32_t> request = trace_.request(next_);
  path_.clear();
  NodeId tail = root_;
  for (size_t depth = 0; depth < request.size(); ++depth) {
    const TokenId id = trace_.id(request[depth]);
    const auto node = tree_.FindChild(tail, trace_.hash(request[depth]), std::span(&id, 1));
    if (!node.has_value()) break;
    tree_.NoteUse(*node);
    tree_.MarkReferenced(*node, 0);
    tail = *node;
    path_.push_back(tail);
    result_.saved += Cost(depth);
  }
  result_.hits += path_.size();
  std::vector<BlockHash> names;
  names.reserve(request.size());
  for (const uint32_t block : request) names.push_back(trace_.hash(block));
  tree_.turns().BeginTurn(names, path_.size());
  for (size_t depth = path_.size(); depth < request.size(); ++depth) {
    const std::optional<BlockId> block = TakeBlock();
    if (!block.has_value()) break;
    const TokenId id = trace_.id(request[depth]);
    tail =
        tree_.Insert(tail, trace_.hash(request[depth]), std::span(&id, 1), std::span(&*block, 1));
    path_.push_back(tail);
  }
  for (size_t depth = path_.size(); depth > 0; --depth) {
    const NodeId node = path_[depth - 1];
    // Belady: the block that is wanted again last has the lowest rank.
    std::optional<uint64_t> rank;
    if (!next_use_.empty()) rank = UINT64_MAX - next_use_[trace_.begin(next_) + depth - 1];
    tree_.MarkUnreferenced(node, 0, ++stamp_, rank);
  }
  for (size_t depth = 0; depth < request.size(); ++depth) result_.cost += Cost(depth);
  result_.references += request.size();
  ++next_;
}

}  // namespace kvasir
