#include "catalog/shard_set.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string>

namespace kvasir {
namespace {

class ShardSetTest : public testing::Test {
 protected:
  void SetUp() override {
    ASSERT_NE(::mkdtemp(folder_.data()), nullptr);
    Save("old");
  }
  void TearDown() override { std::filesystem::remove_all(folder_); }

  // Each write takes ten seconds.
  void Write(const std::string& name, const std::string& content) {
    std::ofstream(folder_ + "/" + name) << content;
    now_ += std::chrono::seconds(10);
    std::filesystem::last_write_time(folder_ + "/" + name, std::chrono::file_clock::from_sys(now_));
  }
  void Save(const std::string& weights) {
    for (const char* name : {"1.safetensors", "2.safetensors"}) Write(name, weights);
    Write("model.safetensors.index.json",
          R"({"weight_map": {"a": "1.safetensors", "b": "2.safetensors"}})");
  }
  ShardSet Shards(const std::string& file = "") const {
    return {folder_ + file, folder_ + "/models"};
  }

  std::string folder_ = testing::TempDir() + "kvasir-shards-XXXXXX";
  ShardSet::Date now_{std::chrono::hours(400'000)};
};

TEST_F(ShardSetTest, AMixtureIsRefusedUntilEveryShardIsWritten) {
  Write("left-over.safetensors", "older");
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("2.safetensors", "new");
  EXPECT_FALSE(Shards().Check().ok());
  Write("1.safetensors", "old");  // Its layers were frozen.
  EXPECT_EQ(Shards().Check(), OkStatus());
}

TEST_F(ShardSetTest, ANoteThatCannotBeWrittenCostsOnlyOneWarning) {
  Write("models", "A file is in the folder's place.");
  testing::internal::CaptureStderr();
  EXPECT_EQ(Shards().Confirm(), OkStatus());
  EXPECT_EQ(Shards().Confirm(), OkStatus());
  const std::string log = testing::internal::GetCapturedStderr();
  EXPECT_THAT(log, testing::HasSubstr("half-written saves of " + folder_));
  EXPECT_EQ(std::ranges::count(log, '\n'), 1);
}

TEST_F(ShardSetTest, ARestoredShardIsNoNewVersion) {
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("1.safetensors", "old");
  EXPECT_EQ(Shards().Check(), OkStatus());
  EXPECT_FALSE(Shards().IsBeingSaved(now_));
}

TEST_F(ShardSetTest, AChangeInAHundredthOfALargeShardIsFound) {
  std::string weights(size_t{4} << 20, 'a');
  Save(weights);
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("1.safetensors", weights.replace(3'000'001, 40'000, 40'000, 'b'));
  EXPECT_FALSE(Shards().Check().ok());
}

TEST_F(ShardSetTest, WithoutANoteOfTheLastSaveTheDatesDecide) {
  EXPECT_FALSE(Shards().IsBeingSaved(now_));
  Write("1.safetensors", "new");
  EXPECT_TRUE(Shards().IsBeingSaved(now_ + std::chrono::seconds(20)));
  EXPECT_FALSE(Shards().IsBeingSaved(now_ + std::chrono::seconds(40)));
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("2.safetensors", "new");
  EXPECT_FALSE(Shards().IsBeingSaved(now_));
  EXPECT_EQ(Shards().Check(), OkStatus());
}

TEST_F(ShardSetTest, AMixtureOfTwoSavesAfterTheNotedOneIsRefused) {
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Save("second");
  Write("1.safetensors", "third");
  EXPECT_FALSE(Shards().Check().ok());
  Write("2.safetensors", "third");
  EXPECT_EQ(Shards().Check(), OkStatus());
}

TEST_F(ShardSetTest, ASaveThatBeginsWithItsLastShardIsAwaitedAndAcceptedAtItsEnd) {
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Save("second");
  now_ += std::chrono::hours(1);
  Write("2.safetensors", "third");
  EXPECT_TRUE(Shards().IsBeingSaved(now_));
  for (int load = 0; load < 2; ++load) ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("1.safetensors", "third");
  EXPECT_EQ(Shards().Check(), OkStatus());
}

TEST_F(ShardSetTest, InEveryOrderAnInterruptedSaveIsRefusedAndItsEndIsAccepted) {
  std::string order = "123";
  const std::string index =
      R"({"weight_map": {"a": "1.safetensors", "b": "2.safetensors", "c": "3.safetensors"}})";
  const auto save = [&](const std::string& weights) {
    for (const char* name : {"1.safetensors", "2.safetensors", "3.safetensors"})
      Write(name, weights);
    Write("model.safetensors.index.json", index);
  };
  do {
    for (const int pause_s : {0, 3600}) {
      save("loaded");
      ASSERT_EQ(Shards().Confirm(), OkStatus());
      save("never loaded");
      for (const char number : order) {
        now_ += std::chrono::seconds(pause_s);
        Write(number + std::string(".safetensors"), "third");
        for (int look = 0; look < 2; ++look)
          EXPECT_EQ(Shards().Check().ok(), number == order.back()) << order << " at " << number;
      }
    }
  } while (std::ranges::next_permutation(order).found);
}

TEST_F(ShardSetTest, AParallelCopyOfLargeShardsLoadsButIsInDoubt) {
  constexpr uint64_t kBytes = 5'000'000'000;
  const std::string large = folder_ + "/2.safetensors";
  std::filesystem::resize_file(large, kBytes);  // It is sparse.
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Save("second");
  std::filesystem::resize_file(large, kBytes);
  for (const int minutes : {5, 60}) {
    const ShardSet::Date end = now_ + std::chrono::minutes(minutes);
    std::filesystem::last_write_time(large, std::chrono::file_clock::from_sys(end));
    EXPECT_EQ(Shards().Check().ok(), minutes == 5);
    EXPECT_TRUE(Shards().IsInDoubt());
  }
}

TEST_F(ShardSetTest, TheShardsOfASlowSaveCountAsOldInTheNextOne) {
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("1.safetensors", "second");
  now_ += std::chrono::minutes(1);
  Write("2.safetensors", "second");
  ASSERT_EQ(Shards().Check(), OkStatus());
  ASSERT_EQ(Shards().Confirm(), OkStatus());
  now_ += std::chrono::hours(1);
  Write("1.safetensors", "third");
  EXPECT_FALSE(Shards().Check().ok());
}

TEST_F(ShardSetTest, ASplitFileShowsAnInterruptedSaveWithoutAnIndex) {
  const std::string first = "/m-00001-of-00002.gguf", second = "/m-00002-of-00002.gguf";
  for (const std::string& name : {first, second}) Write(name, "old");
  ASSERT_EQ(Shards(first).Confirm(), OkStatus());
  for (const std::string& name : {first, second}) Write(name, "second");
  EXPECT_FALSE(Shards(first).IsInDoubt());
  Write(first, "third");
  EXPECT_TRUE(Shards(first).IsInDoubt());
  now_ += std::chrono::minutes(1);
  Write(first, "third");
  EXPECT_FALSE(Shards(first).Check().ok());
}

TEST_F(ShardSetTest, ASlowFirstDownloadLoadsAtOnceAndIsNoted) {
  now_ += std::chrono::hours(1);
  Write("2.safetensors", "old");
  EXPECT_FALSE(Shards().IsBeingSaved(now_));
  for (int load = 0; load < 2; ++load) ASSERT_EQ(Shards().Confirm(), OkStatus());
  Write("1.safetensors", "new");
  EXPECT_FALSE(Shards().Check().ok());
}

TEST_F(ShardSetTest, AWriteDuringTheLoadFailsIt) {
  const ShardSet before = Shards();
  Write("1.safetensors", "new");
  EXPECT_FALSE(before.Confirm().ok());
}

TEST_F(ShardSetTest, ThePartsOfAGgufFileAreShardsToo) {
  for (const char* name : {"m-00001-of-00002.gguf", "m-00002-of-00002.gguf"}) Write(name, "old");
  ASSERT_EQ(Shards("/m-00002-of-00002.gguf").Confirm(), OkStatus());
  Write("m-00001-of-00002.gguf", "new");
  EXPECT_FALSE(Shards("/m-00001-of-00002.gguf").Check().ok());
}

}  // namespace
}  // namespace kvasir
