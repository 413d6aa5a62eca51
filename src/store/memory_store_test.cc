#include "store/memory_store.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <map>
#include <memory>
#include <utility>
#include <vector>

#include "base/eventually_for_test.h"
#include "base/rng.h"
#include "store/remote_store_for_test.h"

namespace kvasir {
namespace {

class MemoryStoreTest : public ::testing::Test {
 protected:
  struct SteppedClock : Clock {
    TimeUs Now() const override { return now.load(); }
    std::atomic<TimeUs> now{1'000};
  };

  // One group of blocks of 4 KiB, and perhaps another one of 16 KiB.
  void Open(uint32_t group_count, size_t bytes) {
    KvLayout layout;
    layout.groups.push_back(KvGroup{{0}, 1, 64, 0});
    if (group_count > 1) layout.groups.push_back(KvGroup{{1, 2}, 2, 64, 64});
    group_count_ = group_count;
    codec_.emplace(layout, std::nullopt);
    buffers_ = *BlockBuffers::Create(codec_->largest_sealed_bytes(), 1 << 20);
    store_ = *MemoryStore::Create(layout, {bytes}, clock_);
  }

  template <typename Condition>
  static void Await(const Condition& done) {
    ASSERT_TRUE(Eventually(done));
  }

  static std::byte ByteOf(uint32_t number, uint32_t group) {
    return static_cast<std::byte>(number * 2 + group);
  }

  void Offer(uint32_t number, uint32_t index, uint32_t group = 0) {
    BlockBuffer buffer = store_->Lend(group).value_or(BlockBuffer({}, nullptr));
    if (!buffer.bytes().empty()) std::ranges::fill(BlockIn(buffer, group), ByteOf(number, group));
    store_->Offer(
        {kRoot, kRoot, NumberedName(number), index, group, clock_.now, std::move(buffer)});
  }

  std::vector<uint8_t> Find(uint32_t first, uint32_t end) {
    StoreFind find = {7, kRoot, {}, group_count_};
    for (uint32_t number = first; number < end; ++number)
      find.names.push_back(NumberedName(number));
    store_->Find(std::move(find));
    StoreReplies replies;
    Await([&] { return store_->Poll(&replies), !replies.found.empty(); });
    return replies.found[0].groups;
  }

  StoreLoad Load(uint32_t first, uint32_t end, uint32_t group = 0) {
    StoreLoad load;
    load.root = load.run = kRoot;
    for (uint32_t number = first; number < end; ++number) {
      load.blocks.push_back({NumberedName(number), group, *buffers_->Take()});
    }
    store_->Load(std::move(load));
    StoreReplies replies;
    Await([&] { return store_->Poll(&replies), !replies.loaded.empty(); });
    return std::move(replies.loaded[0]);
  }

  void ExpectBytes(const StoreLoad& load, uint32_t first) const {
    for (uint32_t i = 0; i < load.loaded; ++i) {
      const uint32_t group = load.blocks[i].group;
      const std::span<std::byte> bytes = BlockIn(load.blocks[i].buffer, group);
      EXPECT_EQ(std::ranges::count(bytes, ByteOf(first + i, group)), std::ssize(bytes));
    }
  }

  std::span<std::byte> BlockIn(const BlockBuffer& buffer, uint32_t group) const {
    return buffer.bytes().subspan(BlockCodec::kHeaderBytes, codec_->block_bytes(group));
  }

  const BlockHash kRoot = NumberedName(1'000'000);
  SteppedClock clock_;
  uint32_t group_count_ = 0;
  std::optional<BlockCodec> codec_;
  std::shared_ptr<BlockBuffers> buffers_;
  std::unique_ptr<MemoryStore> store_;
};

// Against a map from the number of a block to the time of its last use.
TEST_F(MemoryStoreTest, HoldsTheBlocksThatWereUsedLast) {
  constexpr uint32_t kPrefixes = 5, kLength = 8, kRoom = 20;
  Open(1, kRoom * 8192);
  std::map<uint32_t, TimeUs> model;
  Rng rng(3);
  uint64_t evicted = 0;
  for (int step = 0; step < 1'000; ++step) {
    clock_.now += 1'000;
    const uint32_t first = static_cast<uint32_t>(rng.Below(kPrefixes)) * kLength;
    if (rng.Below(4) != 0) {
      const auto index = static_cast<uint32_t>(rng.Below(kLength));
      if (model.contains(first + index)) continue;  // Lending would make room for it.
      Offer(first + index, index);
      if (model.size() == kRoom) {
        model.erase(std::ranges::min_element(model, {}, [](auto& each) { return each.second; }));
        ++evicted;
      }
      model[first + index] = clock_.now - index;
      continue;
    }
    const std::vector<uint8_t> found = Find(first, first + kLength);
    uint32_t loadable = 0;
    for (uint32_t i = 0; i < kLength; ++i) {
      const auto held = model.find(first + i);
      ASSERT_EQ(i < found.size() && found[i] == 1, held != model.end());
      if (held == model.end()) continue;
      held->second = clock_.now - i;
      loadable += loadable == i ? 1 : 0;
    }
    const StoreLoad load = Load(first, first + kLength);
    ASSERT_EQ(load.loaded, loadable);
    ExpectBytes(load, first);
  }
  EXPECT_GT(evicted, 100u);
  EXPECT_EQ(store_->numbers().blocks, kRoom);
  EXPECT_EQ(store_->numbers().evicted_blocks, evicted);
}

TEST_F(MemoryStoreTest, ASecondOfferOfABlockIsIgnored) {
  Open(1, 64 << 10);
  Offer(0, 0);
  Offer(0, 0);
  EXPECT_EQ(store_->numbers().stored_blocks, 1U);
  ExpectBytes(Load(0, 1), 0);
}

TEST_F(MemoryStoreTest, LoadedBlocksOutliveTheirEviction) {
  Open(2, 200'000);
  for (uint32_t group : {0, 1}) {
    for (uint32_t number = 0; number < 4; ++number) Offer(number, number, group);
  }
  EXPECT_EQ(Find(0, 4), std::vector<uint8_t>(4, 3));
  const StoreLoad small = Load(0, 4, 0), large = Load(0, 4, 1);
  EXPECT_EQ(buffers_->free_count(), buffers_->count()) << "the buffers are the store's own";
  for (uint32_t number = 4; number < 60; ++number) {
    clock_.now += 1'000;
    Offer(number, 0, number % 2);
  }
  EXPECT_TRUE(Find(0, 4).empty());
  EXPECT_EQ(small.loaded + large.loaded, 8u);
  ExpectBytes(small, 0);
  ExpectBytes(large, 0);
  store_->DropRoot(kRoot);
  EXPECT_TRUE(Find(0, 60).empty());
}

TEST_F(MemoryStoreTest, ItGetsItsMemoryOnlyAsItFills) {
  constexpr size_t kPiece = 64 << 10;
  Open(1, kPiece);
  KvLayout layout;
  layout.groups = {KvGroup{{0}, 1, 64, 0}};
  std::atomic<size_t> allocated = 0;
  const auto allocate = [&](size_t bytes) {
    StatusOr<BlockBuffer> piece = BlockBuffer::Allocate(bytes);
    allocated += bytes;
    return piece;
  };
  store_ = *MemoryStore::Create(layout, {20 * kPiece, kPiece, allocate}, clock_);
  Offer(0, 0);
  EXPECT_EQ(allocated, kPiece);
  Await([&, number = std::make_shared<uint32_t>(0)] {
    Offer(++*number, 0);
    return store_->numbers().bytes > 10 * kPiece && allocated >= 20 * kPiece;
  });
  store_ = nullptr;
  EXPECT_EQ(allocated, 20 * kPiece);
}

TEST_F(MemoryStoreTest, ABlockThatIsTooLargeIsRefused) {
  Open(2, 10'000);
  Offer(0, 0, 1);
  Offer(1, 0, 0);
  EXPECT_EQ(Find(0, 2), (std::vector<uint8_t>{0, 1}));
  EXPECT_EQ(store_->numbers().dropped_blocks, 1u);
}

}  // namespace
}  // namespace kvasir
