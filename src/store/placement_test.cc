#include "store/placement.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <set>
#include <string>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

BlockHash RandomRun(Rng& rng) {
  BlockHash run;
  for (uint8_t& byte : run.bytes) byte = static_cast<uint8_t>(rng.Below(256));
  return run;
}

std::vector<StoreMap::Node> PlacementNodes(uint32_t count) {
  std::vector<StoreMap::Node> nodes;
  for (uint32_t i = 0; i < count; ++i) nodes.push_back({"node://10.0.0." + std::to_string(i)});
  return nodes;
}

TEST(Placement, GivesEachNodeItsShareWhateverTheirOrder) {
  constexpr int kRuns = 20'000;
  for (const uint64_t seed : TestSeeds(40)) {
    SCOPED_TRACE("KVASIR_TEST_SEED=" + std::to_string(seed));
    Rng rng(seed);
    const Partitioner partitioner = kAllPartitioners[rng.Below(3)];
    std::vector<StoreMap::Node> nodes = PlacementNodes(static_cast<uint32_t>(rng.Between(1, 64)));
    const uint64_t largest = seed % 2 == 0 ? 1 : uint64_t{1} << rng.Between(1, 16);
    double sum = 0;
    for (StoreMap::Node& node : nodes) {
      node.weight = static_cast<uint32_t>(1 + rng.Below(largest));
      sum += node.weight;
    }
    const Placement placement(partitioner, nodes);
    const std::vector<StoreMap::Node> reversed(nodes.rbegin(), nodes.rend());
    const Placement other(partitioner, reversed);
    std::vector<int> runs(nodes.size());
    for (int i = 0; i < kRuns; ++i) {
      const BlockHash run = RandomRun(rng);
      const std::vector<uint32_t> owners = placement.Owners(run, 3);
      ASSERT_EQ(owners.size(), std::min<size_t>(3, nodes.size()));
      ASSERT_EQ(std::set<uint32_t>(owners.begin(), owners.end()).size(), owners.size());
      ASSERT_EQ(nodes[owners[0]], reversed[other.Owners(run, 1)[0]]);
      ++runs[owners[0]];
    }
    for (size_t i = 0; i < nodes.size(); ++i) {
      const double mean = kRuns * nodes[i].weight / sum;
      EXPECT_NEAR(runs[i], mean, 5 * std::sqrt(mean) + 3) << PartitionerName(partitioner);
    }
  }
}

TEST(Placement, IfConsistentMovesOnlyTheShareOfTheChangedNode) {
  for (const uint64_t seed : TestSeeds(40)) {
    SCOPED_TRACE("KVASIR_TEST_SEED=" + std::to_string(seed));
    Rng rng(seed);
    std::vector<StoreMap::Node> nodes = PlacementNodes(static_cast<uint32_t>(rng.Between(2, 20)));
    for (StoreMap::Node& node : nodes) node.weight = static_cast<uint32_t>(rng.Between(1, 5));
    // The last node joins with the first weight, and later gets the second one.
    const auto joined = static_cast<uint32_t>(nodes.size() - 1);
    const std::vector<StoreMap::Node> before(nodes.begin(), nodes.end() - 1);
    std::vector<StoreMap::Node> heavier = nodes;
    heavier[joined].weight += 3;
    const Placement old_map(Partitioner::kConsistent, before);
    const Placement new_map(Partitioner::kConsistent, nodes);
    const Placement last_map(Partitioner::kConsistent, heavier);
    for (int i = 0; i < 2'000; ++i) {
      const BlockHash run = RandomRun(rng);
      const std::vector<uint32_t> owners = new_map.Owners(run, 2);
      const uint32_t old_owner = old_map.Owners(run, 1)[0];
      if (owners[0] != old_owner) {
        ASSERT_EQ(owners[0], joined) << "a run moved between two old nodes";
        ASSERT_EQ(owners[1], old_owner) << "the old owner is not next";
      }
      const uint32_t last = last_map.Owners(run, 1)[0];
      ASSERT_TRUE(last == owners[0] || last == joined) << "a run moved between other nodes";
    }
  }
}

// All machines must agree. These owners were computed once; another result is a new map for all.
TEST(Placement, FindsTheSameOwnersOnEveryMachine) {
  std::vector<StoreMap::Node> nodes = PlacementNodes(5);
  nodes[1].weight = 7;
  nodes[4].weight = 3;
  for (const Partitioner partitioner : kAllPartitioners) {
    const Placement placement(partitioner, nodes);
    Rng rng(1);
    uint64_t digest = 0;
    for (int i = 0; i < 10'000; ++i) {
      for (const uint32_t owner : placement.Owners(RandomRun(rng), 5)) {
        digest = Mix64(digest ^ owner);
      }
    }
    constexpr uint64_t kDigests[] = {18321834904161653661u, 17526211080076340246u,
                                     5330225755490773222u};
    EXPECT_EQ(digest, kDigests[static_cast<size_t>(partitioner)]) << PartitionerName(partitioner);
  }
}

TEST(Placement, ANodeWithoutWeightOwnsNothing) {
  std::vector<StoreMap::Node> nodes = PlacementNodes(2);
  nodes[0].weight = 0;
  for (const Partitioner partitioner : kAllPartitioners) {
    EXPECT_EQ(Placement(partitioner, nodes).Owners(BlockHash(), 2), std::vector<uint32_t>{1});
    EXPECT_TRUE(Placement(partitioner, {}).Owners(BlockHash(), 2).empty());
  }
}

TEST(Placement, CopiesTakeAllZonesBeforeAnyTwiceAndStayEven) {
  constexpr int kRuns = 1200;
  Rng rng(1);
  for (const Partitioner partitioner : kAllPartitioners) {
    std::vector<StoreMap::Node> nodes = PlacementNodes(6);
    const Placement without_zones(partitioner, nodes);
    for (size_t i = 0; i < nodes.size(); ++i) nodes[i].zone = std::to_string(i / 3);
    const Placement placement(partitioner, nodes);
    std::vector<int> second_copies(nodes.size());
    for (int i = 0; i < kRuns; ++i) {
      const BlockHash run = RandomRun(rng);
      const std::vector<uint32_t> all = placement.Owners(run, 9);
      ASSERT_EQ(std::set(all.begin(), all.end()).size(), nodes.size());
      for (size_t at = 0; at < all.size(); at += 2) ASSERT_NE(all[at] / 3, all[at + 1] / 3);
      ASSERT_EQ(placement.Owners(run, 2), std::vector(all.begin(), all.begin() + 2));
      ASSERT_EQ(all[0], without_zones.Owners(run, 1)[0]);
      ++second_copies[all[1]];
    }
    for (const int count : second_copies) EXPECT_NEAR(count, kRuns / 6.0, 50);
  }
}

TEST(Placement, DerivedWeightsOfAnySizeGiveTheirShares) {
  Rng rng(1);
  for (const Partitioner partitioner : kAllPartitioners) {
    for (const uint32_t unit : {16U, 1U << 30}) {
      std::vector<StoreMap::Node> nodes = PlacementNodes(3);
      for (uint32_t i = 0; i < 3; ++i) nodes[i].derived_weight = (i + 1) * unit;
      const Placement placement(partitioner, nodes);
      std::vector<int> runs(3);
      for (int i = 0; i < 1800; ++i) ++runs[placement.Owners(RandomRun(rng), 1)[0]];
      for (uint32_t i = 0; i < 3; ++i) EXPECT_NEAR(runs[i], 300 * (i + 1), 75);
    }
  }
}

}  // namespace
}  // namespace kvasir
