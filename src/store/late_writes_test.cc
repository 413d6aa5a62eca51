// When the sweeps of pending clears run, and when they are final. The tests give the time.
#include "store/late_writes.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <string>
#include <vector>

#include "store/pending_drops.h"

namespace kvasir {
namespace {

class PendingClears : public ::testing::Test {
 protected:
  using State = LateWrites::State;
  static constexpr TimeUs kSecondUs = 1'000'000, kStartUs = 1'000'000 * kSecondUs;
  static constexpr TimeUs kHorizonUs = 900 * kSecondUs;

  ~PendingClears() override { std::filesystem::remove_all(folder_); }

  LateWrites Open(TimeUs now) const { return {folder_, "s3://kv", kHorizonUs, now}; }

  const std::string folder_ = ::testing::TempDir() + "kvasir-clears-" + std::to_string(::getpid());
  const BlockHash root_ = DigestOfText("root"), owner_ = DigestOfText("owner");
};

TEST_F(PendingClears, ALostWriteCountsUntilTheHorizonAlsoAfterARestart) {
  LateWrites writes = Open(kStartUs);
  writes.Begin({root_, owner_});
  writes.NoteLost({root_, owner_}, kStartUs);
  writes.End({root_, owner_});
  LateWrites restarted = Open(kStartUs + kSecondUs);
  for (LateWrites* each : {&writes, &restarted}) {
    each->Expire(kStartUs + kHorizonUs - 1);
    EXPECT_EQ(each->BeginSweep(owner_, kStartUs + kHorizonUs - 1), State::kLost);
    EXPECT_EQ(each->BeginSweep(DigestOfText("other"), kStartUs), State::kNone);
    EXPECT_EQ(each->BeginSweep(root_, kStartUs + kHorizonUs), State::kNone);
  }
  writes.Expire(kStartUs + kHorizonUs + kSecondUs);
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(PendingClears, TheFilesOfAStoreThatIsNoLongerUsedGoAtTheHorizon) {
  Open(kStartUs).NoteLost({root_}, kStartUs);
  ASSERT_TRUE(PendingDrops(folder_, "s3://kv").Add({root_, owner_, kStartUs}).ok());
  LateWrites::RemoveExpiredFiles(folder_, kStartUs + kHorizonUs - 1);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs), State::kLost);
  LateWrites::RemoveExpiredFiles(folder_, kStartUs + kHorizonUs);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs), State::kNone);
  EXPECT_EQ(PendingDrops(folder_, "s3://kv").count(), 1u);
}

TEST_F(PendingClears, AWriteInFlightIsLostOnlyIfItsProcessEnds) {
  LateWrites writes = Open(kStartUs);
  writes.Begin({root_});
  EXPECT_EQ(writes.BeginSweep(root_, kStartUs), State::kInFlight);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs), State::kLost);
  writes.End({root_});
  EXPECT_EQ(writes.BeginSweep(root_, kStartUs), State::kNone);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs), State::kNone);
  writes.Begin({root_});
  writes.Abandon(kStartUs);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs), State::kLost);
}

TEST_F(PendingClears, TheLastSweepBeginsAtTheHorizon) {
  LateWrites writes = Open(kStartUs);
  writes.Begin({root_});
  writes.NoteLost({root_}, kStartUs);
  writes.End({root_});
  PendingDrops drops(folder_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  std::vector<TimeUs> sweeps;
  for (TimeUs now = kStartUs; drops.count() > 0 && sweeps.size() < 100; now = drops.NextDue()) {
    PendingDrops::Order order = drops.Start(now).at(0);
    order.writes = writes.BeginSweep(order.root, now);
    order.next_sweep_by = writes.LostUntil(order.root);
    drops.End(order, /*has_worked=*/true, now);
    EXPECT_EQ(drops.AwaitsLostWrite(root_), now < kStartUs + kHorizonUs);
    sweeps.push_back(now - kStartUs);
  }
  EXPECT_EQ(sweeps.back(), kHorizonUs);
  EXPECT_LT(sweeps.size(), 30u);
  EXPECT_EQ(PendingDrops(folder_, "s3://kv").count(), 0u);
}

TEST_F(PendingClears, AClientWhoseSweepsHangOrFailHoldsUpNoOther) {
  PendingDrops drops("", "s3://kv");
  for (int salt = 0; salt < 1000; ++salt) {
    ASSERT_TRUE(drops.Add({DigestOfText(std::to_string(salt)), DigestOfText("ann")}).ok());
  }
  const std::vector<PendingDrops::Order> hanging = drops.Start(0);
  ASSERT_GT(hanging.size(), 8u);
  drops.End(hanging.front(), /*has_worked=*/false, 0);
  ASSERT_TRUE(drops.Add({root_, DigestOfText("ben")}).ok());
  const std::vector<PendingDrops::Order> later = drops.Start(0);
  ASSERT_EQ(later.size(), 1u);
  drops.End(later.front(), /*has_worked=*/true, 0);
  EXPECT_FALSE(drops.Contains(root_));
}

TEST_F(PendingClears, AfterARestartARepeatedClearPassesThoseOfOtherClients) {
  PendingDrops before(folder_, "s3://kv");
  for (int salt = 0; salt < 100; ++salt) {
    ASSERT_TRUE(before.Add({DigestOfText(std::to_string(salt)), owner_, kStartUs}).ok());
  }
  PendingDrops drops(folder_, "s3://kv");
  const std::vector<PendingDrops::Order> hanging = drops.Start(0);
  int salt = 0;
  const auto root = [&salt] { return DigestOfText(std::to_string(salt)); };
  while (std::ranges::count(hanging, root(), &PendingDrops::Order::root) > 0) ++salt;
  ASSERT_TRUE(drops.Add({root(), owner_, kStartUs + kSecondUs}).ok());
  drops.End(drops.Start(0).at(0), /*has_worked=*/true, 0);
  EXPECT_FALSE(drops.Contains(root()));
  EXPECT_EQ(drops.count(), 99u);
}

TEST_F(PendingClears, EachClearThatHasFoundARootWaitsForIt) {
  const BlockHash other_owner = DigestOfText("other owner");
  PendingDrops drops("", "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs, owner_}).ok());
  ASSERT_TRUE(drops.Add({root_, other_owner, kStartUs, other_owner}).ok());
  EXPECT_TRUE(drops.ContainsRootOf(owner_));
  EXPECT_TRUE(drops.ContainsRootOf(other_owner));
  drops.End(drops.Start(0).at(0), /*has_worked=*/true, 0);
  EXPECT_FALSE(drops.ContainsRootOf(owner_) || drops.ContainsRootOf(other_owner));
}

TEST_F(PendingClears, ALaterClearOutlastsTheSweepOfAnEarlierOne) {
  PendingDrops drops(folder_, "s3://kv"), of_other_process(folder_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  const PendingDrops::Order first = drops.Start(0).at(0);
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs + kSecondUs}).ok());
  EXPECT_TRUE(drops.Start(0).empty());
  drops.End(first, /*has_worked=*/true, 0);
  const PendingDrops::Order second = drops.Start(0).at(0);
  ASSERT_TRUE(of_other_process.Add({root_, owner_, kStartUs + 5 * kSecondUs}).ok());
  drops.End(second, /*has_worked=*/true, 0);
  EXPECT_EQ(drops.count(), 0u);
  EXPECT_EQ(PendingDrops(folder_, "s3://kv").count(), 1u);
}

}  // namespace
}  // namespace kvasir
