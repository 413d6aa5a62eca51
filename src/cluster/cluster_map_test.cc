#include "cluster/cluster_map.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <set>
#include <string>
#include <vector>

#include "base/rng.h"
#include "cluster/derived_weight.h"
#include "cluster/map_agreement.h"

namespace kvasir {
namespace {

using ::testing::ElementsAre;

const std::string kMapKeyText(kClusterMapKey);
const std::string kNodePrefixText(kClusterNodePrefix);

std::vector<std::string> AddressesOf(const std::vector<StoreMap::Node>& nodes) {
  std::vector<std::string> addresses;
  for (const StoreMap::Node& node : nodes) addresses.push_back(node.address);
  return addresses;
}

ClusterNode Living(const std::string& address, uint32_t weight = 1, bool draining = false) {
  return {address, weight, "", draining};
}

TEST(ClusterMapTest, NodesJoinAndLeaveAndTheMapKnowsItsPredecessor) {
  StoreMap map = NextMap({}, {Living("node://b:1"), Living("node://a:1", 3)}, {});
  EXPECT_EQ(map.epoch, 1u);
  EXPECT_THAT(AddressesOf(map.nodes), ElementsAre("node://a:1", "node://b:1"));
  EXPECT_EQ(map.nodes[0].weight, 3u);
  EXPECT_EQ(NextMap(map, {Living("node://a:1", 3), Living("node://b:1")}, {}), map);

  map =
      NextMap(map, {Living("node://c:1"), Living("node://b:1"), Living("node://a:1", 3, true)}, {});
  EXPECT_EQ(map.epoch, 2u);
  EXPECT_THAT(AddressesOf(map.nodes), ElementsAre("node://b:1", "node://c:1"));
  EXPECT_THAT(AddressesOf(map.previous), ElementsAre("node://a:1", "node://b:1"));
  EXPECT_EQ(NextMap(map, {}, {}), map) << "the last nodes never leave";

  const StoreMap copied = NextMap(map, {}, {std::nullopt, 2});
  EXPECT_EQ(copied.epoch, 3u);
  EXPECT_EQ(copied.copies, 2u);
  EXPECT_EQ(copied.previous, map.previous) << "blocks are where they were";
  const StoreMap wished = NextMap(copied, {}, {Partitioner::kHash, std::nullopt});
  EXPECT_EQ(wished.partitioner, Partitioner::kHash);
  EXPECT_EQ(wished.nodes, map.nodes);
  EXPECT_EQ(wished.previous, map.nodes);
  EXPECT_EQ(wished.previous_partitioner, Partitioner::kConsistent);
}

TEST(ClusterMapTest, DrainingNodesStayInTheMapAsLongAsTheyLive) {
  const ClusterNode a = Living("node://a:1", 1, true), b = Living("node://b:1", 1, true);
  StoreMap map =
      NextMap({}, {Living("node://a:1"), Living("node://b:1"), Living("node://c:1")}, {});
  map = NextMap(map, {a, Living("node://b:1"), Living("node://c:1")}, {});
  map = NextMap(map, {a, b, Living("node://c:1")}, {});
  EXPECT_THAT(AddressesOf(map.nodes), ElementsAre("node://c:1"));
  EXPECT_THAT(AddressesOf(map.leaving), ElementsAre("node://a:1", "node://b:1"));
  EXPECT_EQ(MapFromJson(MapToJson(map)), map);
  const StoreMap after = NextMap(map, {b, Living("node://c:1")}, {});
  EXPECT_THAT(AddressesOf(after.leaving), ElementsAre("node://b:1"));
  EXPECT_EQ(after.previous, map.previous);
}

ClusterNode Sized(const std::string& host, int port, uint32_t derived_weight) {
  return {fmt::format("node://{}:{}", host, port), 1, "", false, derived_weight, host};
}

TEST(ClusterMapTest, DerivedWeightsCountOnlyIfAllNodesHaveThem) {
  const auto beside = [](const ClusterNode& third) {
    EXPECT_EQ(NodeFromJson(third.address, NodeToJson(third)), third);
    const StoreMap map = NextMap({}, {Sized("a", 1, 256), Sized("a", 2, 32), third}, {});
    EXPECT_EQ(MapFromJson(MapToJson(map)), map);
    std::string shown;
    for (const StoreMap::Node& node : map.nodes)
      shown += fmt::format("{}{} ", node.weight_in_force(), node.zone);
    return shown;
  };
  EXPECT_EQ(beside(Sized("b", 1, 64)), "256a 32a 64b ");
  EXPECT_EQ(beside({"node://b:1", 3, "", false, 0, "b"}), "1a 1a 3b ");
  EXPECT_EQ(beside(Living("node://b:1", 1, /*draining=*/true)), "1 1 ");
}

TEST(ClusterMapTest, LikeNodesOnTheirOwnHostsNeedNoZonesOrWeightsInTheMap) {
  const StoreMap map = NextMap({}, {Living("node://a:1"), Living("node://b:1")}, {});
  EXPECT_EQ(NextMap(map,
                    {Sized("a", 1, DerivedWeight(uint64_t{500} << 30)),
                     Sized("b", 1, DerivedWeight(uint64_t{520} << 30))},
                    {}),
            map);
}

TEST(ClusterMapTest, RestoringWhatAStoredMapLacksKeepsThePreviousNodes) {
  std::vector<ClusterNode> live = {Sized("a", 1, 256), Sized("a", 2, 32), Sized("b", 1, 32),
                                   Sized("b", 2, 32)};
  const StoreMap first = NextMap({}, live, {});
  live.pop_back();
  const StoreMap second = NextMap(first, live, {});
  StoreMap stored = second;
  for (StoreMap::Node& node : stored.nodes) node = {node.address, node.weight};
  const StoreMap third = NextMap(stored, live, {});
  EXPECT_EQ(third.epoch, 3U);
  EXPECT_EQ(third.nodes, second.nodes);
  EXPECT_EQ(AddressesOf(third.previous), AddressesOf(first.nodes));
}

TEST(ClusterMapTest, TextThatIsNoMapCountsAsMissing) {
  const StoreMap map = {7, Partitioner::kRange, 2, {{"node://a:1", 5}, {"redis://b"}}, {}};
  const std::string text = MapToJson(map);
  ASSERT_EQ(MapFromJson(text), map);
  const auto changed = [&](std::string from, const std::string& to) {
    std::string other = text;
    const size_t at = other.find(from);
    EXPECT_NE(at, std::string::npos) << from;
    return other.replace(at, from.size(), to);
  };
  for (const std::string& wrong :
       {std::string(), std::string("[]"), std::string("7"), text.substr(1), changed("7", "0"),
        changed("7", "-7"), changed("7", "1e99"), changed("7", "18446744073709551615"),
        changed("range", "best"), changed("\"copies\":2", "\"copies\":0"), changed("5", "\"5\""),
        changed("5", "4294967296"), changed("redis://b", "node://a:1"), changed("redis://b", "b"),
        changed("redis://b", "redis://b\\n"), changed("\"previous\":[]", "\"previous\":{}")}) {
    EXPECT_FALSE(MapFromJson(wrong).has_value()) << wrong;
  }
  EXPECT_TRUE(MapFromJson(changed("{", "{\"new\":[1],")).has_value()) << "of a later version";

  const ClusterNode node = {"node://a:1", 9, "a:2", true};
  EXPECT_EQ(NodeFromJson("node://a:1", NodeToJson(node)), node);
  EXPECT_FALSE(NodeFromJson("node://a:1", "{}").has_value());
  EXPECT_FALSE(NodeFromJson("a b", NodeToJson(node)).has_value());
}

TEST(ClusterMapTest, DamagedTextNeverGivesAMapThatCannotBeWritten) {
  const std::string text =
      MapToJson({7, Partitioner::kRange, 2, {{"node://a:1", 5}, {"redis://b"}}, {{"node://c:1"}}});
  for (const uint64_t seed : TestSeeds(20)) {
    Rng rng(seed);
    for (int i = 0; i < 500; ++i) {
      std::string damaged = text;
      for (uint64_t n = rng.Below(4) + 1; n > 0; --n) {
        damaged[rng.Below(damaged.size())] = "\"{}[],:0189-.eanul \\\x80"[rng.Below(21)];
      }
      const std::optional<StoreMap> map = MapFromJson(damaged);
      if (!map.has_value()) continue;
      EXPECT_EQ(MapFromJson(MapToJson(*map)), map) << damaged;
    }
  }
}

TEST(MapAgreementTest, AWishIsFulfilledOnce) {
  StoreMap map = {1, Partitioner::kHash, 2, {{"node://a:1"}}, {}};
  EtcdEntries entries;
  entries[kMapKeyText] = {kMapKeyText, MapToJson(map), 5, 5, 0, false};
  MapAgreement agreement({std::nullopt, 2});
  EXPECT_FALSE(agreement.Plan(entries, 0).has_value());
  map.copies = 3;  // Another process wants that now.
  map.epoch = 2;
  entries[kMapKeyText] = {kMapKeyText, MapToJson(map), 6, 5, 0, false};
  for (TimeUs now = 0; now < 20'000'000; now += 100'000) {
    EXPECT_FALSE(agreement.Plan(entries, now).has_value());
  }
  EXPECT_EQ(agreement.map(), map);
}

TEST(MapAgreementTest, WhenEtcdHasLostTheNodesTheyHaveTimeToReturn) {
  const std::string a = "node://a:1";
  const std::string b = "node://b:1";
  const StoreMap map = {4, Partitioner::kHash, 2, {{a}, {b}}, {}};
  EtcdEntries entries;
  entries[kMapKeyText] = {kMapKeyText, MapToJson(map), 5, 5, 0, false};
  const auto announce = [&](const std::string& address) {
    const std::string key = kNodePrefixText + address;
    entries[key] = {key, NodeToJson(Living(address)), 7, 7, 0, false};
  };
  announce(a);
  announce(b);
  MapAgreement agreement({});
  EXPECT_FALSE(agreement.Plan(entries, 0).has_value());

  entries.clear();
  EXPECT_FALSE(agreement.Plan(entries, 9'000'000).has_value());
  const auto swap = agreement.Plan(entries, agreement.wake_at());
  ASSERT_TRUE(swap.has_value());
  EXPECT_EQ(swap->revision, 0);
  EXPECT_EQ(swap->map, map);
  entries[kMapKeyText] = {kMapKeyText, MapToJson(map), 1, 1, 0, false};
  announce(a);
  EXPECT_FALSE(agreement.Plan(entries, 10'000'000).has_value());
  EXPECT_FALSE(agreement.Plan(entries, 14'000'000).has_value());
  // The other one does not come.
  EXPECT_FALSE(agreement.Plan(entries, agreement.wake_at()).has_value());
  const auto without = agreement.Plan(entries, agreement.wake_at());
  ASSERT_TRUE(without.has_value());
  EXPECT_THAT(AddressesOf(without->map.nodes), ElementsAre(a));
}

TEST(MapAgreementTest, TwoMapsOfOneEpochAreReplacedByANewOne) {
  const std::string a = "node://a:1";
  EtcdEntries entries;
  const auto put_map = [&](const StoreMap& map) {
    entries[kMapKeyText] = {kMapKeyText, MapToJson(map), 5, 5, 0, false};
  };
  entries[kNodePrefixText + a] = {kNodePrefixText + a, NodeToJson(Living(a)), 7, 7, 0, false};
  MapAgreement agreement({});
  put_map({4, Partitioner::kHash, 2, {{a}}, {}});
  EXPECT_FALSE(agreement.Plan(entries, 0).has_value());
  put_map({4, Partitioner::kRange, 2, {{a}}, {}});  // Written after etcd was lost.
  EXPECT_FALSE(agreement.Plan(entries, 0).has_value());
  const auto swap = agreement.Plan(entries, agreement.wake_at());
  ASSERT_TRUE(swap.has_value());
  EXPECT_EQ(swap->map, (StoreMap{5, Partitioner::kRange, 2, {{a}}, {}}));
}

// A model of etcd, and processes that see its changes late, in random order.
class ClusterSimulation {
 public:
  explicit ClusterSimulation(uint64_t seed) : rng_(seed) {
    for (int i = 0; i < kProcesses; ++i) processes_.push_back(NewProcess());
  }

  void Disturb(bool may_lose_etcd) {
    now_ += rng_.Between(0, 400'000);
    const size_t chosen = rng_.Below(processes_.size());
    Process& process = processes_[chosen];
    const uint64_t event = rng_.Below(100);
    if (event < 5) {
      Remove(AddressOf(chosen));  // It dies, and another starts in its place.
      process = NewProcess();
    } else if (event < 12) {
      process.announces = !process.announces;
    } else if (event < 14) {
      process.draining = !process.draining;
    } else if (event < 17 && may_lose_etcd) {
      LoseEtcd();
    } else {
      process.seen = rng_.Between(process.seen, static_cast<int64_t>(history_.size()) - 1);
      Act(chosen);
    }
  }

  // All processes see every change at once.
  void Settle() {
    for (int turn = 0; turn < 35; ++turn) {
      now_ += 200'000;
      for (size_t i = 0; i < processes_.size(); ++i) {
        processes_[i].seen = static_cast<int64_t>(history_.size()) - 1;
        Act(i);
      }
    }
  }

  void CheckAgreement() const {
    const StoreMap& map = processes_[0].agreement.map();
    for (const Process& process : processes_) EXPECT_EQ(process.agreement.map(), map);
    std::vector<std::string> expected;
    for (size_t i = 0; i < processes_.size(); ++i) {
      if (processes_[i].announces && !processes_[i].draining) expected.push_back(AddressOf(i));
    }
    if (expected.empty()) return;
    EXPECT_EQ(AddressesOf(map.nodes), expected);
  }

  int swaps() const { return swaps_; }

 private:
  static constexpr int kProcesses = 6;

  struct Process {
    MapAgreement agreement;
    bool announces = false;  // It is a storage node, and not only an engine.
    bool draining = false;
    int64_t seen = 0;  // Index in `history_`.
    uint64_t epoch = 0;
  };

  Process NewProcess() {
    MapWishes wishes;
    if (rng_.Below(4) == 0) wishes.copies = 1 + rng_.Below(3);
    if (rng_.Below(4) == 0) wishes.partitioner = kAllPartitioners[rng_.Below(3)];
    const auto seen = static_cast<int64_t>(history_.size()) - 1;
    return {MapAgreement(wishes), rng_.Below(2) == 0, false, seen, 0};
  }

  static std::string AddressOf(size_t process) { return fmt::format("node://{}:1", process); }

  void Write(const std::string& key, const std::string& value) {
    EtcdEntries entries = history_.back();
    EtcdEntry& entry = entries[key];
    ++revision_;
    if (entry.revision == 0) entry.created_revision = revision_;
    entry.key = key;
    entry.value = value;
    entry.revision = revision_;
    history_.push_back(std::move(entries));
  }

  void Remove(const std::string& address) {
    EtcdEntries entries = history_.back();
    if (entries.erase(kNodePrefixText + address) == 0) return;
    ++revision_;
    history_.push_back(std::move(entries));
  }

  // It comes back empty, or as it was at some time.
  void LoseEtcd() {
    history_.push_back(rng_.Below(2) == 0 ? EtcdEntries() : history_[rng_.Below(history_.size())]);
    revision_ += 1000;
  }

  void Act(size_t index) {
    Process& process = processes_[index];
    Announce(index);
    const EtcdEntries& entries = history_[static_cast<size_t>(process.seen)];
    const std::optional<MapAgreement::Swap> swap = process.agreement.Plan(entries, now_);
    ASSERT_GE(process.agreement.map().epoch, process.epoch) << "the epoch never goes back";
    process.epoch = process.agreement.map().epoch;
    if (!swap.has_value()) return;
    const auto now = history_.back().find(kMapKeyText);
    if (swap->revision != (now == history_.back().end() ? 0 : now->second.revision)) return;
    Write(kMapKeyText, MapToJson(swap->map));
    ++swaps_;
    if (rng_.Below(10) > 0) process.agreement.Commit();  // Else the answer is lost.
  }

  void Announce(size_t index) {
    const Process& process = processes_[index];
    if (!process.announces) return Remove(AddressOf(index));
    const std::string key = kNodePrefixText + AddressOf(index);
    const std::string value = NodeToJson(
        {AddressOf(index), 1, "", process.draining, 16U << index % 3, std::to_string(index % 2)});
    const auto entry = history_.back().find(key);
    if (entry == history_.back().end() || entry->second.value != value) Write(key, value);
  }

  Rng rng_;
  TimeUs now_ = 0;
  int64_t revision_ = 1;
  std::vector<EtcdEntries> history_ = {EtcdEntries()};
  std::vector<Process> processes_;
  int swaps_ = 0;
};

TEST(MapAgreementTest, ProcessesInAnyOrderComeToOneMapAndKeepIt) {
  for (const uint64_t seed : TestSeeds(500)) {
    SCOPED_TRACE("KVASIR_TEST_SEED=" + std::to_string(seed));
    ClusterSimulation simulation(seed);
    for (int i = 0; i < 200; ++i) simulation.Disturb(/*may_lose_etcd=*/seed % 2 == 0);
    simulation.Settle();
    simulation.CheckAgreement();
    const int swaps = simulation.swaps();
    simulation.Settle();
    EXPECT_EQ(simulation.swaps(), swaps) << "the map is right, and changes nevertheless";
    if (::testing::Test::HasFailure()) return;
  }
}

}  // namespace
}  // namespace kvasir
