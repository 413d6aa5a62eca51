// The eviction policies in the real tree, against a model that looks at every node, and the heap.
#include "kv/eviction.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <map>
#include <set>
#include <tuple>

#include "base/check.h"
#include "base/rng.h"
#include "kv/cache_replay.h"

namespace kvasir {
namespace {

using Path = std::vector<int>;

// A prefix cache by definition: a map of prefixes, searched from end to end for the next victim.
class NaiveCache {
 public:
  NaiveCache(KvEvict evict, size_t capacity, double depth_cost)
      : evict_(evict), capacity_(capacity), depth_cost_(depth_cost) {}

  size_t Request(const Path& path) {
    size_t hits = 0;
    while (hits < path.size() && nodes_.count(Head(path, hits + 1)) > 0) {
      Node& node = nodes_[Head(path, ++hits)];
      ++node.frequency;
    }
    if (!path.empty()) BeginTurn(path, hits);
    size_t end = hits;
    for (; end < path.size(); ++end) {
      if (nodes_.size() == capacity_ && !EvictOne(Head(path, end))) break;
      nodes_[Head(path, end + 1)];
    }
    for (; end > 0; --end) {
      Node& node = nodes_[Head(path, end)];
      node.stamp = ++stamp_;
      node.turn = gaps_.size();
      node.rank = floor_ + node.frequency * (1.0 + static_cast<double>(end - 1) * depth_cost_);
    }
    return hits;
  }

  size_t size() const { return nodes_.size(); }
  bool Has(const Path& path) const { return nodes_.count(path) > 0; }

 private:
  struct Node {
    int frequency = 1;
    uint64_t stamp = 0;
    double rank = 0.0;
    size_t turn = 0;
  };
  using Entry = std::pair<const Path, Node>;

  static Path Head(const Path& path, size_t count) {
    return Path(path.begin(), path.begin() + static_cast<ptrdiff_t>(count));
  }
  static bool Begins(const Path& path, const Path& other) {
    return path.size() <= other.size() && std::equal(path.begin(), path.end(), other.begin());
  }
  std::vector<Entry*> Leaves(const Path& busy) {
    std::vector<Entry*> leaves;
    for (Entry& entry : nodes_) {
      const bool parent = std::any_of(nodes_.begin(), nodes_.end(), [&](const Entry& other) {
        return other.first.size() > entry.first.size() && Begins(entry.first, other.first);
      });
      if (!parent && !Begins(entry.first, busy)) leaves.push_back(&entry);
    }
    return leaves;
  }
  bool Before(const Node& a, const Node& b) const {
    if (evict_ == KvEvict::kLfu && a.frequency != b.frequency) return a.frequency < b.frequency;
    if (evict_ == KvEvict::kGdsf && a.rank != b.rank) return a.rank < b.rank;
    return a.stamp < b.stamp;
  }
  void BeginTurn(const Path& path, size_t hits) {
    const size_t turn = gaps_.size();
    gaps_.push_back(0);
    for (auto& [earlier, head] : open_turns_) {
      if (turn - earlier > 128 || head.empty() || !Begins(head, path)) continue;
      gaps_.back() = turn - earlier;
      head.clear();
    }
    open_turns_[turn] = Head(path, (hits + path.size() + 1) / 2);
  }
  size_t Patience() const {
    std::vector<size_t> recent(gaps_.rbegin(), gaps_.rend());
    recent.resize(std::min<size_t>(recent.size(), 128));
    const size_t newest = recent.size() < 2 ? 0 : std::min(recent[0], recent[1]);
    std::sort(recent.rbegin(), recent.rend());
    return 2 * std::max<size_t>({2, newest, recent[recent.size() / 8]});
  }
  bool EvictOne(const Path& busy) {
    const std::vector<Entry*> leaves = Leaves(busy);
    if (leaves.empty()) return false;
    Entry* const victim = *std::min_element(
        leaves.begin(), leaves.end(),
        [&](const Entry* a, const Entry* b) { return Before(a->second, b->second); });
    Entry* const oldest = *std::min_element(
        leaves.begin(), leaves.end(),
        [](const Entry* a, const Entry* b) { return a->second.stamp < b->second.stamp; });
    const bool is_spared = evict_ == KvEvict::kGdsf && oldest != victim &&
                           victim->second.turn + Patience() >= gaps_.size() &&
                           oldest->second.turn + gaps_.back() <= gaps_.size();
    if (!is_spared) floor_ = std::max(floor_, victim->second.rank);
    nodes_.erase((is_spared ? oldest : victim)->first);
    return true;
  }

  KvEvict evict_;
  size_t capacity_;
  double depth_cost_;
  std::map<Path, Node> nodes_;
  std::map<size_t, Path> open_turns_;
  std::vector<size_t> gaps_;
  double floor_ = 0.0;
  uint64_t stamp_ = 0;
};

// Prompts that share beginnings, some often and most never again.
std::vector<Path> RandomRequests(Rng& rng, int count) {
  std::vector<Path> requests;
  for (int i = 0; i < count; ++i) {
    Path path;
    if (!requests.empty() && rng.Below(3) != 0) {
      path = requests[rng.Below(2) == 0 ? rng.Below(std::min<size_t>(4, requests.size()))
                                        : rng.Below(requests.size())];
      path.resize(rng.Below(path.size() + 1));
    }
    const uint64_t more = rng.Below(6);
    for (uint64_t j = 0; j < more; ++j) path.push_back(static_cast<int>(rng.Below(50)));
    requests.push_back(path);
  }
  return requests;
}

RequestTrace TraceOf(const std::vector<Path>& requests) {
  RequestTrace trace;
  for (const Path& path : requests) {
    std::vector<TokenId> ids;
    for (const int id : path) ids.push_back(TokenId{id});
    trace.Add(ids);
  }
  return trace;
}

class PolicyProperty : public testing::TestWithParam<KvEvict> {};

TEST_P(PolicyProperty, TheTreeAgreesWithTheModel) {
  uint64_t all_hits = 0;
  uint64_t refused = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/12)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const std::vector<Path> requests = RandomRequests(rng, 250);
    const RequestTrace trace = TraceOf(requests);
    // Often less than one request's path.
    const uint64_t most = rng.Below(3) == 0 ? 6 : 60;
    const uint32_t capacity =
        std::min(static_cast<uint32_t>(rng.Between(1, most)), trace.block_count());
    const double depth_cost = 1.0 / static_cast<double>(rng.Between(1, 60));
    NaiveCache model(GetParam(), capacity, depth_cost);
    CacheReplay replay(trace, ReplayOptions{capacity, GetParam(), depth_cost});
    uint64_t hits = 0;
    for (size_t i = 0; i < requests.size(); ++i) {
      hits += model.Request(requests[i]);
      replay.Step();
      ASSERT_EQ(replay.result().hits, hits) << "request " << i;
      ASSERT_EQ(replay.tree().node_count(), model.size());
      replay.tree().CheckInvariants();
      if (!model.Has(requests[i]) && !requests[i].empty()) ++refused;
    }
    all_hits += hits;
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  EXPECT_GT(all_hits, 500u);
  EXPECT_GT(refused, 5u) << "no request was ever too long";
}

INSTANTIATE_TEST_SUITE_P(All, PolicyProperty, testing::ValuesIn(kAllKvEvicts),
                         [](const auto& test) { return std::string(KvEvictName(test.param)); });

ReplayResult Replay(const RequestTrace& trace, uint64_t capacity, std::optional<KvEvict> evict) {
  CacheReplay replay(trace, ReplayOptions{capacity, evict, 1.0 / 48});
  while (!replay.done()) replay.Step();
  return replay.result();
}

// Nobody who does not know the future saves more than who does, and a cache of everything is a
// bound for all.
TEST(CacheReplay, ForesightAndEndlessnessAreBounds) {
  Rng rng(7);
  const RequestTrace trace = TraceOf(RandomRequests(rng, 3000));
  const uint64_t endless = Replay(trace, UINT64_MAX, KvEvict::kLru).hits;
  EXPECT_EQ(endless, trace.reference_count() - trace.block_count());
  for (const uint64_t capacity : {20u, 100u, 400u}) {
    const uint64_t belady = Replay(trace, capacity, std::nullopt).hits;
    EXPECT_LT(belady, endless);
    for (const KvEvict evict : kAllKvEvicts) {
      const ReplayResult result = Replay(trace, capacity, evict);
      EXPECT_LE(result.hits, belady) << KvEvictName(evict) << " " << capacity;
      EXPECT_GT(result.hits, 0u);
    }
  }
}

// Three teams work one after another. Each agent takes 15 turns, and grows from 38 to 66 blocks.
RequestTrace TeamsOf(int agents, bool in_strict_turns) {
  Rng rng(1);
  std::vector<Path> requests;
  std::map<int, size_t> turns;
  for (int team = 0; team < 3; ++team) {
    std::vector<int> order;
    for (int i = 0; i < 15 * agents; ++i) {
      order.push_back(team * agents + i % agents);
      if (!in_strict_turns) std::swap(order.back(), order[rng.Below(order.size())]);
    }
    for (const int agent : order) requests.emplace_back(38 + 2 * turns[agent]++, agent);
  }
  return TraceOf(requests);
}

TEST(CacheReplay, FinishedAgentsMakeRoomForRunningOnes) {
  for (const int agents : {3, 24}) {
    for (const bool in_strict_turns : {true, false}) {
      const RequestTrace trace = TeamsOf(agents, in_strict_turns);
      for (const uint64_t blocks_each : {70U, 85U, 130U}) {
        const ReplayResult result = Replay(trace, blocks_each * agents, KvEvict::kGdsf);
        EXPECT_LE(result.references - result.hits, trace.block_count() * 11 / 10)
            << agents << " agents, " << blocks_each << " blocks each, strict " << in_strict_turns;
      }
    }
  }
}

TEST(CacheReplay, AgentsThatOutgrowTheCacheDoNotAlwaysEvictTheNextInTurn) {
  const RequestTrace trace = TeamsOf(24, /*in_strict_turns=*/true);
  const auto evictions = [&trace](KvEvict evict) {
    constexpr uint64_t kCapacity = 1360;
    const ReplayResult result = Replay(trace, kCapacity, evict);
    return result.references - result.hits - kCapacity;
  };
  EXPECT_LT(evictions(KvEvict::kGdsf), evictions(KvEvict::kLru) * 3 / 4);
}

// The same id after other blocks is another block.
TEST(RequestTrace, BlocksAreWholePrefixes) {
  const RequestTrace trace = TraceOf({{1, 2, 3}, {1, 2, 4}, {2, 3}, {}, {1, 2, 3}});
  EXPECT_EQ(trace.request_count(), 5u);
  EXPECT_EQ(trace.reference_count(), 11u);
  EXPECT_EQ(trace.block_count(), 6u);
  EXPECT_EQ(trace.longest(), 3u);
  EXPECT_EQ(trace.request(0)[1], trace.request(1)[1]);
  EXPECT_NE(trace.request(0)[1], trace.request(2)[0]);
}

// Evicting a block and caching another takes a number of comparisons that grows with the logarithm of
// the blocks.
TEST(EvictionCost, AMillionBlocksCostTwiceTheComparisonsOfAThousand) {
  double per_step[2] = {0.0, 0.0};
  for (int large = 0; large < 2; ++large) {
    const uint32_t blocks = large == 0 ? 1000 : 1'000'000;
    EvictionHeap heap(blocks);
    EvictionRule rule(KvEvict::kGdsf);
    Rng rng(1);
    uint64_t stamp = 0;
    std::vector<uint64_t> ranks(blocks);
    const auto put = [&](uint32_t item) {
      ranks[item] = rule.Rank(1 + static_cast<uint32_t>(rng.Below(3)),
                              static_cast<uint32_t>(rng.Below(20'000)), 16);
      heap.Push(item, ranks[item], ++stamp);
    };
    for (uint32_t item = 0; item < blocks; ++item) put(item);
    const uint64_t before = heap.comparisons();
    constexpr int kSteps = 20'000;
    for (int step = 0; step < kSteps; ++step) {
      const uint32_t victim = heap.Top();
      rule.NoteEvicted(ranks[victim]);
      heap.Remove(victim);
      put(victim);
      const uint32_t used_again = static_cast<uint32_t>(rng.Below(blocks));
      heap.Remove(used_again);
      put(used_again);
    }
    per_step[large] = static_cast<double>(heap.comparisons() - before) / kSteps;
    EXPECT_LE(per_step[large], 4.0 * 2.0 * std::bit_width(blocks));
  }
  EXPECT_LE(per_step[1], 2.1 * per_step[0]);
}

TEST(EvictionHeapProperty, AgreesWithAnOrderedSet) {
  for (const uint64_t seed : TestSeeds(/*count=*/50)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const uint32_t item_count = static_cast<uint32_t>(rng.Between(1, 80));
    EvictionHeap heap(item_count);
    std::set<std::tuple<uint64_t, uint64_t, uint32_t>> order;
    std::map<uint32_t, std::pair<uint64_t, uint64_t>> rank;
    for (int step = 0; step < 1500; ++step) {
      const uint32_t item = static_cast<uint32_t>(rng.Below(item_count));
      if (rank.count(item) == 0) {
        rank[item] = {rng.Below(8), rng.Below(4)};  // Few values: ties are common.
        heap.Push(item, rank[item].first, rank[item].second);
        order.emplace(rank[item].first, rank[item].second, item);
      } else if (rng.Below(2) == 0) {
        heap.Remove(item);
        order.erase({rank[item].first, rank[item].second, item});
        rank.erase(item);
      }
      ASSERT_EQ(heap.size(), order.size());
      ASSERT_EQ(heap.Contains(item), rank.count(item) == 1);
      ASSERT_EQ(heap.empty(), order.empty());
      if (!order.empty()) {
        ASSERT_EQ(heap.Top(), std::get<2>(*order.begin()));
      }
      heap.CheckInvariants();
    }
  }
}

TEST(EvictionHeapDeathTest, Misuse) {
  EvictionHeap heap(2);
  EXPECT_DEATH(heap.Top(), "eviction.cc");
  EXPECT_DEATH(heap.Remove(0), "eviction.cc");
  EXPECT_DEATH(heap.Push(2, 0), "eviction.cc");
  heap.Push(1, 5);
  EXPECT_DEATH(heap.Push(1, 6), "eviction.cc");
}

}  // namespace
}  // namespace kvasir
