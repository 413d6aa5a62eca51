#include "store/disk/disk_index.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <set>
#include <tuple>

#include "base/rng.h"
#include "store/disk/shared_index.h"

namespace kvasir {
namespace {

// Some of these names differ only behind their first eight bytes.
BlockHash IndexedName(uint64_t number) {
  BlockHash name;
  name.bytes[0] = static_cast<uint8_t>(number % 3);
  name.bytes[5] = static_cast<uint8_t>(number % 5);
  std::memcpy(&name.bytes[8], &number, sizeof(number));
  return name;
}

struct ListedBlock : DiskIndex::Entry {
  uint64_t age = 0;  // At its last use.
};

void ExpectSameBlocks(const DiskIndex& index, const std::map<BlockHash, ListedBlock>& model) {
  const std::vector<DiskIndex::Entry> listed = index.List();
  ASSERT_EQ(listed.size(), model.size());
  uint64_t bytes = 0;
  std::set<BlockHash> roots;
  for (auto expected = model.begin(); const DiskIndex::Entry& entry : listed) {
    const ListedBlock& block = (expected++)->second;
    ASSERT_TRUE(entry.name == block.name && entry.root == block.root);
    ASSERT_TRUE(
        index.AnyBlock(block.root, [&](const BlockHash& name) { return name == block.name; }));
    bytes += block.bytes;
    roots.insert(block.root);
  }
  ASSERT_EQ(index.bytes(), bytes);
  ASSERT_EQ(index.blocks(), model.size());
  ASSERT_TRUE(std::ranges::equal(index.Roots(), roots));
}

// Against a list that is searched from end to end.
TEST(DiskIndex, EvictsAsASimpleListWould) {
  for (const uint64_t seed : TestSeeds(200)) {
    SCOPED_TRACE("KVASIR_TEST_SEED=" + std::to_string(seed));
    Rng rng(seed);
    const bool by_uses = rng.Below(2) == 0;
    DiskIndex index(by_uses);
    std::map<BlockHash, ListedBlock> model;
    uint64_t age = 0;
    const auto rank = [&](const auto& each) {
      const ListedBlock& block = each.second;
      return std::tuple(by_uses ? block.age + std::min<uint64_t>(block.uses, 8) : 0, block.stamp,
                        block.name);
    };
    for (int i = 0; i < 200; ++i) {
      const BlockHash name = IndexedName(rng.Below(30)), root = IndexedName(rng.Below(4));
      const TimeUs stamp = rng.Between(0, 50);
      const uint64_t event = rng.Below(20);
      if (event < 7) {
        index.Insert(model[name] = {{name, root, rng.Below(9), stamp, 1}, age});
      } else if (event < 13) {
        ASSERT_EQ(index.Use(name, stamp).has_value(), model.contains(name));
        if (!model.contains(name)) continue;
        ++model[name].uses;
        model[name].stamp = std::max(model[name].stamp, stamp);
        model[name].age = age;
      } else if (event < 15) {
        ASSERT_EQ(index.Erase(name), model.erase(name) > 0);
      } else if (event == 15) {
        index.EraseRoot(root);
        std::erase_if(model, [&](const auto& each) { return each.second.root == root; });
      } else if (event == 16) {
        for (const BlockHash& freed : index.FreeErased()) ASSERT_FALSE(model.contains(freed));
      } else {
        const auto victim = index.TakeVictim();
        ASSERT_EQ(victim.has_value(), !model.empty());
        if (!victim.has_value()) continue;
        const auto first = std::ranges::min_element(model, {}, rank);
        ASSERT_EQ(victim->name, first->first);
        age = std::get<0>(rank(*first));
        model.erase(first);
      }
      ASSERT_NO_FATAL_FAILURE(ExpectSameBlocks(index, model));
    }
  }
}

TEST(DiskIndex, ALargeRootIsGoneAtOnceAndFreedInSlices) {
  DiskIndex index(/*by_uses=*/false);
  for (uint64_t i = 0; i < 4 * DiskIndex::kSliceBlocks; ++i)
    index.Insert({IndexedName(i), IndexedName(i % 2), 1});
  index.EraseRoot(IndexedName(1));
  EXPECT_EQ(index.blocks(), 2 * DiskIndex::kSliceBlocks);
  for (int slice = 0; slice < 2; ++slice)
    EXPECT_EQ(index.FreeErased().size(), DiskIndex::kSliceBlocks);
  index.EraseRoot(IndexedName(1));
  EXPECT_FALSE(index.has_erased()) << "a repeated drop finds no work";
}

TEST(DiskIndex, AListingInSlicesHasEachBlockOnce) {
  SharedIndex index(/*evict_by_uses=*/false);
  std::set<BlockHash> names;
  for (uint64_t i = 0; i < 3 * DiskIndex::kSliceBlocks; ++i) {
    names.insert(IndexedName(i));
    index.Apply({DiskChange::Kind::kWritten, {IndexedName(i), {}}});
  }
  EXPECT_TRUE(std::ranges::equal(index.List(), names, {}, &DiskIndex::Entry::name));
}

// A cache that evicts by uses, with room for 20 prompts.
class PromptsByUses {
 public:
  // Whether all its blocks were there.
  bool Ask(uint64_t prompt) {
    now_ += 1000;
    std::vector<DiskIndex::Entry> missing;
    for (uint32_t i = 0; i < kBlocks; ++i) {
      const DiskIndex::Entry block = {IndexedName(prompt * kBlocks + i), {}, 1, now_ - i};
      if (!index_.Use(block.name, block.stamp).has_value()) missing.push_back(block);
    }
    for (const DiskIndex::Entry& block : missing) {
      if (index_.blocks() == 20 * kBlocks) index_.TakeVictim();
      index_.Insert(block);
    }
    return missing.empty();
  }

 private:
  static constexpr uint64_t kBlocks = 8;
  DiskIndex index_{/*by_uses=*/true};
  TimeUs now_ = 0;
};

TEST(DiskIndex, NewPromptsDisplaceFormerlyPopularOnesWithinTenRounds) {
  for (const uint64_t old_count : {17U, 18U, 19U, 20U, 21U}) {
    for (const uint64_t uses : {6U, 50U}) {
      PromptsByUses cache;
      for (uint64_t i = 0; i < old_count * uses; ++i) cache.Ask(i / uses);
      for (uint64_t i = 0; i < uint64_t{9} * 4; ++i) cache.Ask(100 + i % 4);
      for (uint64_t i = 0; i < 4; ++i) EXPECT_TRUE(cache.Ask(100 + i)) << old_count << " " << uses;
    }
  }
}

TEST(DiskIndex, APopularPromptOutlastsFiveCachefulsOfOthers) {
  PromptsByUses cache;
  for (int i = 0; i < 10; ++i) cache.Ask(0);
  for (uint64_t round = 1; round <= 3; ++round) {
    for (uint64_t i = 0; i < 100; ++i) cache.Ask(100 * round + i);
    EXPECT_TRUE(cache.Ask(0));
  }
}

}  // namespace
}  // namespace kvasir
