#include "engine/stores/stored_values.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <thread>

#include "base/check.h"
#include "base/eventually_for_test.h"
#include "store/disk/disk_store.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

class StoredValuesTest : public ::testing::Test {
 protected:
  static constexpr size_t kPieceBytes = 4096;
  static constexpr TimeUs kPatienceUs = 3'600'000'000;

  StoredValuesTest() {
    layout_.groups.push_back(KvGroup{{0}, 1, 64, 0});
    KV_CHECK_EQ(layout_.block_bytes(0), kPieceBytes);
    remote_.emplace(layout_, /*seed=*/1, BlockStore::Kind::kRemote).set_faults(false);
    local_.emplace(layout_, /*seed=*/1).set_faults(false);
  }

  static StoredValue ValueOf(size_t bytes) {
    std::string value(bytes, '\0');
    Rng rng(bytes);
    for (char& byte : value) byte = static_cast<char>(rng.Next());
    return std::make_shared<const std::string>(std::move(value));
  }

  void Use(std::vector<BlockStore*> stores) {
    stores_ = std::move(stores);
    values_.emplace(stores_, layout_);
  }
  // The clock stands still, unless a turn is given a length.
  void Settle(TimeUs turn_us = 0) {
    for (int turn = 0; values_->busy(); ++turn) {
      ASSERT_LT(turn, 1'000'000) << "the stores do not reply";
      std::vector<StoreReplies> replies(stores_.size());
      for (size_t i = 0; i < stores_.size(); ++i) stores_[i]->Poll(&replies[i]);
      values_->Advance(replies, now_ += turn_us);
      std::this_thread::sleep_for(std::chrono::microseconds(100));
    }
  }
  bool Put(const ValueKey& key, const StoredValue& value, TimeUs turn_us = 0) {
    bool stored = false;
    values_->Put(
        key, value, [&](bool result) { stored = result; }, now_);
    Settle(turn_us);
    return stored;
  }
  std::optional<std::string> Get(const ValueKey& key, TimeUs turn_us = 0) {
    std::optional<std::string> value;
    const auto take = [&](const StoredValue& got) {
      if (got != nullptr) value = *got;
    };
    values_->Get(key, kPatienceUs, take, now_);
    Settle(turn_us);
    return value;
  }

  KvLayout layout_;
  TimeUs now_ = SteadyClock().Now();
  std::optional<FaultyStore> local_, remote_;
  std::vector<BlockStore*> stores_;
  std::optional<StoredValues> values_;
  const ValueKey key_{{{1}}, {{2}}};
};

TEST_F(StoredValuesTest, ValuesOfAnyLengthComeBackFromAnEncryptedDiskUntilTheyAreRemoved) {
  const std::string directory = fmt::format("{}/values-{}", ::testing::TempDir(), getpid());
  DiskStore::Options options;
  options.directory = directory;
  options.max_bytes = 16 << 20;
  auto disk = DiskStore::Open(options, BlockCodec(layout_, BlockCodec::Key{7})).value();
  Use({disk.get()});
  ValueKey key = key_;
  for (const size_t bytes : {size_t{0}, kPieceBytes - 8, kPieceBytes - 7, 35 * kPieceBytes}) {
    ++key.name.bytes[0];
    EXPECT_EQ(Get(key), std::nullopt);
    EXPECT_TRUE(Put(key, ValueOf(bytes)));
    EXPECT_EQ(Get(key), *ValueOf(bytes));
    EXPECT_EQ(Get({{{9}}, key.name}), std::nullopt);
  }
  EXPECT_EQ(disk->numbers().blocks, 1u + 1 + 2 + 36);
  values_->Remove(key, 35 * kPieceBytes);
  ASSERT_TRUE(Eventually([&] { return disk->numbers().blocks <= 4; }));
  EXPECT_EQ(Get(key), std::nullopt);
  --key.name.bytes[0];
  EXPECT_NE(Get(key), std::nullopt);
  disk->DropRoot(key.root);
  EXPECT_EQ(Get(key), std::nullopt);
  disk = nullptr;
  std::filesystem::remove_all(directory);
}

TEST_F(StoredValuesTest, ALostPieceComesFromAnotherStoreOrTheValueIsMissing) {
  Use({&*local_, &*remote_});
  const StoredValue value = ValueOf(20 * kPieceBytes);
  EXPECT_TRUE(Put(key_, value));
  const BlockHash piece = ValuePieceHash(key_.root, key_.name, 18);
  local_->Erase(piece, 0);
  EXPECT_EQ(Get(key_), *value);
  EXPECT_EQ(local_->blocks(), 21u);  // Repaired.
  local_->Erase(piece, 0);
  remote_->Erase(piece, 0);
  EXPECT_EQ(Get(key_), std::nullopt);
}

TEST_F(StoredValuesTest, ARemovableValueIsOnlyInTheRemoteStore) {
  Use({&*local_, &*remote_});
  const ValueKey key{key_.root, key_.name, /*removable=*/true};
  EXPECT_TRUE(Put(key, ValueOf(10)));
  EXPECT_EQ(Get(key), *ValueOf(10));
  EXPECT_EQ(local_->blocks(), 0u);
}

TEST_F(StoredValuesTest, WorkEndsIfAStoreIsSilentOrTheRootIsCleared) {
  Use({&*remote_});
  remote_->set_dead(true);
  EXPECT_FALSE(Put(key_, ValueOf(10), /*turn_us=*/1'000'000));
  EXPECT_EQ(values_->unsaved_count(), 1u);
  EXPECT_EQ(Get(key_, /*turn_us=*/kPatienceUs), std::nullopt);
  remote_->set_dead(false);
  values_->Put(key_, ValueOf(10), {}, now_);
  values_->DropRoot(key_.root);
  Settle();
  EXPECT_EQ(remote_->blocks(), 0u);
}

}  // namespace
}  // namespace kvasir
