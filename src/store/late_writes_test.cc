// When the sweeps of pending clears run, and when they are final. The tests give the time.
#include "store/late_writes.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <fstream>
#include <set>
#include <string>
#include <vector>

#include "base/unix_time.h"
#include "io/kept_files.h"
#include "store/pending_drops.h"

namespace kvasir {
namespace {

class PendingClears : public ::testing::Test {
 protected:
  using Keys = std::set<std::string>;
  static constexpr TimeUs kSecondUs = 1'000'000, kStartUs = 1'000'000 * kSecondUs;
  static constexpr TimeUs kHorizonUs = 900 * kSecondUs;

  ~PendingClears() override { std::filesystem::remove_all(folder_); }

  LateWrites Open(TimeUs now) const { return {folders_, "s3://kv", kHorizonUs, now}; }

  static void Lose(LateWrites& writes, const LateWrites::Write& write, TimeUs now) {
    writes.Begin(write);
    writes.NoteLost(write, now);
    writes.End(write);
    writes.UpdateMarks(now);
  }

  // Runs the one sweep that is due, after which `late` may arrive. Returns what it had to delete.
  static Keys Sweep(PendingDrops& drops, const Keys& late = {}, bool has_worked = true) {
    const TimeUs now = drops.NextDue();
    if (now == kNever) return {};
    PendingDrops::Order order = drops.Start(now).at(0);
    order.late.keys = late;
    drops.End(order, has_worked, now);
    return order.keys;
  }

  // As 0.7.0 does it. The digits are from `printf s3://kv | sha256sum`.
  void PutOldMark(const std::string& kind, TimeUs time) const {
    std::filesystem::create_directory(folder_);
    const std::string path = fmt::format("{}/{}-5bdaadc109f015a9-{}", folder_, kind, ToHex(root_));
    const std::ofstream file(path, std::ios::app);
    const timespec stamp = {time / kSecondUs, 0};
    ASSERT_EQ(::utimensat(AT_FDCWD, path.c_str(), std::array{stamp, stamp}.data(), 0), 0);
  }

  void TendForAWhile(PendingDrops& drops) {
    for (int turn = 0; turn < 4; ++turn) drops.Tend(tended_at_ += 2 * kSecondUs);
  }

  TimeUs tended_at_ = 0;
  const Keys whole_ = {kAnyStoreKey};
  static inline int folder_count_ = 0;  // A process warns of each path only once.
  const std::string folder_ =
      fmt::format("{}kvasir-clears-{}-{}", testing::TempDir(), ::getpid(), ++folder_count_);
  const MarkFolders folders_ = {.kv = folder_};
  const BlockHash root_ = DigestOfText("root"), owner_ = DigestOfText("owner");
};

TEST_F(PendingClears, ALostWriteCountsUntilTheHorizonAlsoAfterARestart) {
  LateWrites writes = Open(kStartUs);
  Lose(writes, {{root_, owner_}, "pack"}, kStartUs);
  LateWrites restarted = Open(kStartUs + kSecondUs);
  for (LateWrites* each : {&writes, &restarted}) {
    each->UpdateMarks(kStartUs + kHorizonUs - 1);
    EXPECT_EQ(each->BeginSweep(owner_, kStartUs + kHorizonUs - 1).keys, Keys{"pack"});
    EXPECT_EQ(each->BeginSweep(DigestOfText("other"), kStartUs).keys, Keys());
    EXPECT_EQ(each->BeginSweep(root_, kStartUs + kHorizonUs).keys, Keys());
  }
  writes.UpdateMarks(kStartUs + kHorizonUs + kSecondUs);
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(PendingClears, TheFilesOfAStoreThatIsNoLongerUsedGoAtTheHorizon) {
  LateWrites writes = Open(kStartUs);
  Lose(writes, {{root_}, "pack"}, kStartUs);
  ASSERT_TRUE(PendingDrops(folders_, "s3://kv").Add({root_, owner_, kStartUs}).ok());
  LateWrites::RemoveExpiredFiles(folders_, kStartUs + kHorizonUs - 1);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).lost_until, kStartUs + kHorizonUs);
  LateWrites::RemoveExpiredFiles(folders_, kStartUs + kHorizonUs);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).keys, Keys());
  EXPECT_EQ(PendingDrops(folders_, "s3://kv").count(), 1u);
}

TEST_F(PendingClears, AWriteInFlightIsLostOnlyIfItsProcessEnds) {
  LateWrites writes = Open(kStartUs);
  writes.Begin({{root_}, "pack"});
  const LateWrites::Expected late = writes.BeginSweep(root_, kStartUs);
  EXPECT_EQ(late.keys, Keys{"pack"});
  EXPECT_EQ(late.lost_until, 0);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).lost_until, kStartUs + kHorizonUs);
  writes.End({{root_}, "pack"});
  EXPECT_EQ(writes.BeginSweep(root_, kStartUs).keys, Keys());
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).keys, Keys());
  writes.Begin({{root_}, "pack"});
  ASSERT_TRUE(writes.Abandon(kStartUs).ok());
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).lost_until, kStartUs + kHorizonUs);
}

TEST_F(PendingClears, TheLastSweepBeginsAtTheHorizon) {
  LateWrites writes = Open(kStartUs);
  Lose(writes, {{root_}, "pack"}, kStartUs);
  PendingDrops drops(folders_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  std::vector<TimeUs> sweeps;
  for (TimeUs now = kStartUs; drops.count() > 0 && sweeps.size() < 100; now = drops.NextDue()) {
    PendingDrops::Order order = drops.Start(now).at(0);
    order.late = writes.BeginSweep(order.root, now);
    order.next_sweep_by = order.late.lost_until;
    drops.End(order, /*has_worked=*/true, now);
    EXPECT_EQ(drops.AwaitsLostWrite(root_), now < kStartUs + kHorizonUs);
    sweeps.push_back(now - kStartUs);
  }
  EXPECT_EQ(sweeps.back(), kHorizonUs);
  EXPECT_LT(sweeps.size(), 30u);
  EXPECT_EQ(PendingDrops(folders_, "s3://kv").count(), 0u);
}

TEST_F(PendingClears, AClientWhoseSweepsHangOrFailHoldsUpNoOther) {
  PendingDrops drops({}, "s3://kv");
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
  PendingDrops before(folders_, "s3://kv");
  for (int salt = 0; salt < 100; ++salt) {
    ASSERT_TRUE(before.Add({DigestOfText(std::to_string(salt)), owner_, kStartUs}).ok());
  }
  PendingDrops drops(folders_, "s3://kv");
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
  PendingDrops drops({}, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs, owner_}).ok());
  ASSERT_TRUE(drops.Add({root_, other_owner, kStartUs, other_owner}).ok());
  EXPECT_TRUE(drops.ContainsRootOf(owner_));
  EXPECT_TRUE(drops.ContainsRootOf(other_owner));
  drops.End(drops.Start(0).at(0), /*has_worked=*/true, 0);
  EXPECT_FALSE(drops.ContainsRootOf(owner_) || drops.ContainsRootOf(other_owner));
}

TEST_F(PendingClears, ALaterClearOutlastsTheSweepOfAnEarlierOne) {
  PendingDrops drops(folders_, "s3://kv"), of_other_process(folders_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  const PendingDrops::Order first = drops.Start(0).at(0);
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs + kSecondUs}).ok());
  EXPECT_TRUE(drops.Start(0).empty());
  drops.End(first, /*has_worked=*/true, 0);
  const PendingDrops::Order second = drops.Start(0).at(0);
  ASSERT_TRUE(of_other_process.Add({root_, owner_, kStartUs + 5 * kSecondUs}).ok());
  drops.End(second, /*has_worked=*/true, 0);
  EXPECT_EQ(drops.count(), 0u);
  EXPECT_EQ(PendingDrops(folders_, "s3://kv").count(), 1u);
}

TEST_F(PendingClears, ProcessesShareAMarkAndEachLostKeyExpiresByItself) {
  LateWrites first = Open(kStartUs), second = Open(kStartUs);
  Lose(first, {{root_}, "early"}, kStartUs);
  Lose(second, {{root_}, "late"}, kStartUs + kSecondUs);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).keys, (Keys{"early", "late"}));
  EXPECT_EQ(first.BeginSweep(root_, kStartUs + kHorizonUs).keys, Keys{"late"});
}

TEST_F(PendingClears, TheKeysOfAnOldMarkOrOfTooManyWritesAreUnknown) {
  LateWrites writes = Open(kStartUs);
  Lose(writes, {{root_}, "pack"}, kStartUs);
  PutOldMark("late", kStartUs + kHorizonUs + kSecondUs);
  Lose(writes, {{root_}, "later"}, kStartUs + 2 * kSecondUs);
  EXPECT_TRUE(Open(kStartUs).BeginSweep(root_, kStartUs).keys.contains(kAnyStoreKey));
  for (size_t i = 0; i < 2 * LateWrites::kMaxLostKeys; ++i) {
    writes.NoteLost({{owner_}, std::to_string(i)}, kStartUs);
  }
  const Keys keys = writes.BeginSweep(owner_, kStartUs).keys;
  EXPECT_TRUE(keys.contains(kAnyStoreKey));
  EXPECT_EQ(keys.size(), LateWrites::kMaxLostKeys + 1);
}

TEST_F(PendingClears, AfterOneWholeSweepOnlyLateWritesAreLeftAlsoAfterARestart) {
  PendingDrops drops(folders_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  EXPECT_EQ(Sweep(drops, {"lost"}, /*has_worked=*/false), whole_);
  EXPECT_EQ(Sweep(drops, {"lost", "in flight"}), whole_);
  EXPECT_EQ(Sweep(drops, {"lost"}), (Keys{"lost", "in flight"}));
  PendingDrops restarted(folders_, "s3://kv");
  EXPECT_EQ(Sweep(restarted, {}, /*has_worked=*/false), Keys{"lost"});
  EXPECT_EQ(Sweep(restarted), Keys{"lost"});
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(PendingClears, ANewClearOfAnyProcessNeedsAnotherWholeSweep) {
  PendingDrops drops(folders_, "s3://kv");
  for (const TimeUs at : {kStartUs, kStartUs + kSecondUs}) {
    ASSERT_TRUE(drops.Add({root_, owner_, at}).ok());
    EXPECT_EQ(Sweep(drops, {"lost"}), whole_);
  }
  PutOldMark("clear", kStartUs + 2 * kSecondUs);
  EXPECT_TRUE(Sweep(drops).contains(kAnyStoreKey));
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(PendingClears, AMarkBindsOtherProcessesAndOneAdoptsItWhenItsOwnHasEnded) {
  PendingDrops reader(folders_, "s3://kv", "", /*is_read_only=*/true);
  PendingDrops heir(folders_, "s3://kv"), third(folders_, "s3://kv");
  {
    PendingDrops drops(folders_, "s3://kv");
    ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
    heir.Refresh(root_);
    EXPECT_TRUE(heir.Contains(root_));
    TendForAWhile(heir);
    EXPECT_EQ(heir.NextDue(), kNever);
  }
  for (PendingDrops* each : {&reader, &heir, &third}) {
    TendForAWhile(*each);
    EXPECT_EQ(each->count(), 1u);
  }
  EXPECT_EQ(third.NextDue(), kNever);
  EXPECT_EQ(Sweep(heir), whole_);
  for (PendingDrops* each : {&reader, &heir, &third}) {
    TendForAWhile(*each);
    EXPECT_EQ(each->count(), 0u);
  }
}

TEST_F(PendingClears, AfterAnotherProcessesSweepOnlyLateWritesAreLeft) {
  for (Keys late : {Keys{}, Keys{"lost"}}) {
    PendingDrops drops(folders_, "s3://kv");
    ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
    EXPECT_EQ(Sweep(drops, {}, /*has_worked=*/false), whole_);
    PendingDrops other(folders_, "s3://kv");
    EXPECT_EQ(Sweep(other, late), whole_);
    TendForAWhile(other);
    drops.NoteWrite(root_, "was in flight");
    late.insert("was in flight");
    EXPECT_EQ(Sweep(drops), late);
    TendForAWhile(other);
    EXPECT_TRUE(std::filesystem::is_empty(folder_));
  }
}

TEST_F(PendingClears, TheSweepOfAnotherContainersLoopbackStoreReplacesNoSweep) {
  const std::string address = "redis://localhost:1";
  PendingDrops drops(folders_, address);
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  MarkFiles(folders_, kept_files::kClearMarks, address).RemoveAllUntil(kNever);
  ASSERT_TRUE(MarkFiles(folders_, "swept", address).Put(root_, kStartUs, {"another network"}).ok());
  EXPECT_EQ(Sweep(drops), whole_);
}

TEST_F(PendingClears, OnlyAHostThatBeginsWith127IsALoopbackAddress) {
  const auto sweeps_again = [this](const char* address) {
    PendingDrops drops(folders_, address);
    EXPECT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
    MarkFiles(folders_, kept_files::kClearMarks, address).RemoveAllUntil(kNever);
    EXPECT_TRUE(MarkFiles(folders_, "swept", address).Put(root_, kStartUs).ok());
    return Sweep(drops) == whole_;
  };
  EXPECT_FALSE(sweeps_again("redis://10.0.127.5"));
  EXPECT_FALSE(sweeps_again("redis://node127.example"));
  EXPECT_TRUE(sweeps_again("redis://127.0.0.5"));
  EXPECT_TRUE(sweeps_again("redis://[::ffff:127.0.0.1]"));
  EXPECT_TRUE(sweeps_again("redis-cluster://seed:1,127.0.0.1:2"));
}

TEST_F(PendingClears, AnUnfinishedMarkGoesOnceItIsOld) {
  const TimeUs before = UnixTimeUs();
  std::filesystem::create_directory(folder_);
  std::ofstream(folder_ + "/new-mark-abcdef") << "pack";
  LateWrites::RemoveExpiredFiles(folders_, before + 60 * kSecondUs);
  EXPECT_FALSE(std::filesystem::is_empty(folder_));
  LateWrites::RemoveExpiredFiles(folders_, UnixTimeUs() + 7200 * kSecondUs);
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(PendingClears, NeitherADeletedMarkNorTheSweepOfAnEarlierClearReplacesASweep) {
  PendingDrops drops(folders_, "s3://kv");
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs}).ok());
  PendingDrops other(folders_, "s3://kv");
  EXPECT_EQ(Sweep(other), whole_);
  ASSERT_TRUE(drops.Add({root_, owner_, kStartUs + kSecondUs}).ok());
  MarkFiles(folders_, kept_files::kClearMarks, "s3://kv").RemoveAllUntil(kNever);
  EXPECT_EQ(Sweep(drops, {}, /*has_worked=*/false), whole_);
  std::filesystem::remove_all(folder_);
  EXPECT_EQ(Sweep(drops), whole_);
}

TEST_F(PendingClears, AMarkAppliesToOtherSpellingsOfItsRedisDatabase) {
  const std::array same = {"redis://localhost:1", "redis://localhost:1/0", "redis://127.0.0.1:1"};
  for (const char* before : same) {
    for (const char* after : same) {
      ASSERT_TRUE(PendingDrops(folders_, before).Add({root_, owner_, kStartUs}).ok());
      EXPECT_EQ(PendingDrops(folders_, "redis://localhost:1/1").count(), 0u);
      PendingDrops drops(folders_, after);
      EXPECT_EQ(Sweep(drops, {"lost"}), whole_);
      EXPECT_EQ(Sweep(drops), Keys{"lost"});
      EXPECT_TRUE(std::filesystem::is_empty(folder_));
    }
  }
}

TEST_F(PendingClears, OnlyAMarkWithoutAnEndpointAppliesToAnother) {
  ASSERT_TRUE(PendingDrops(folders_, "s3://kv", "http://one").Add({root_, owner_, kStartUs}).ok());
  EXPECT_EQ(PendingDrops(folders_, "s3://kv", "http://two").count(), 0u);
  PutOldMark("clear", kStartUs);
  PendingDrops other(folders_, "s3://kv", "http://two");
  EXPECT_EQ(Sweep(other), whole_);
  EXPECT_EQ(PendingDrops(folders_, "s3://kv", "http://two").count(), 0u);
  EXPECT_EQ(PendingDrops(folders_, "s3://kv", "http://one").count(), 1u);
}

TEST_F(PendingClears, MarksThatCannotBeWrittenAreWrittenLater) {
  std::ofstream(folder_) << "A file is in the folder's place.";
  LateWrites writes = Open(kStartUs);
  PendingDrops drops(folders_, "s3://kv");
  Lose(writes, {{root_}, "pack"}, kStartUs);
  EXPECT_FALSE(drops.Add({root_, owner_, kStartUs}).ok());
  TendForAWhile(drops);
  EXPECT_TRUE(drops.lacks_marks());
  std::filesystem::remove(folder_);
  TendForAWhile(drops);
  writes.UpdateMarks(kStartUs + kSecondUs);
  EXPECT_FALSE(drops.lacks_marks());
  EXPECT_EQ(PendingDrops(folders_, "s3://kv").count(), 1u);
  EXPECT_EQ(Open(kStartUs).BeginSweep(root_, kStartUs).keys, Keys{"pack"});
}

TEST_F(PendingClears, AbandoningFailsOnlyIfAWriteStaysWithoutItsMark) {
  std::ofstream(folder_) << "A file is in the folder's place.";
  LateWrites writes = Open(kStartUs);
  EXPECT_TRUE(writes.Abandon(kStartUs).ok());
  writes.Begin({{root_}, "pack"});
  EXPECT_FALSE(writes.Abandon(kStartUs).ok());
  std::filesystem::remove(folder_);
  EXPECT_TRUE(writes.Abandon(kStartUs).ok());
}

TEST_F(PendingClears, AMarkThatCannotBeRemovedIsNotAdoptedAgain) {
  PutOldMark("clear", kStartUs);
  const std::filesystem::path mark = std::filesystem::directory_iterator(folder_)->path();
  std::filesystem::remove(mark);
  std::filesystem::create_directory(mark);  // Not even root can unlink that.
  testing::internal::CaptureStderr();
  PendingDrops drops(folders_, "s3://kv");
  EXPECT_EQ(Sweep(drops), whole_);
  TendForAWhile(drops);
  EXPECT_EQ(drops.count(), 0u);
  EXPECT_THAT(testing::internal::GetCapturedStderr(),
              testing::HasSubstr("every start repeats these clears"));
}

TEST_F(PendingClears, EitherFolderKeepsAClearUntilItIsFinished) {
  const MarkFolders both = {folder_ + "/kv", folder_ + "/state"};
  for (const std::string& deleted : {both.kv, both.state}) {
    ASSERT_TRUE(PendingDrops(both, "s3://kv").Add({root_, owner_, kStartUs}).ok());
    std::filesystem::remove_all(deleted);
    PendingDrops restarted(both, "s3://kv");
    EXPECT_EQ(Sweep(restarted), whole_);
    EXPECT_EQ(PendingDrops(both, "s3://kv").count(), 0u);
  }
}

TEST_F(PendingClears, OneWritableFolderIsEnough) {
  for (const MarkFolders& folders : {MarkFolders{"/dev/null/kv", folder_ + "/state"},
                                     MarkFolders{folder_ + "/kv", "/dev/null/state"}}) {
    EXPECT_TRUE(PendingDrops(folders, "s3://kv").Add({root_, owner_, kStartUs}).ok());
    EXPECT_EQ(PendingDrops(folders, "s3://kv").count(), 1u);
  }
  PendingDrops nowhere({"/dev/null/kv", "/dev/null/state"}, "s3://kv");
  EXPECT_FALSE(nowhere.Add({root_, owner_, kStartUs}).ok());
}

TEST_F(PendingClears, TheStateFolderPassesNoClearToAnotherStore) {
  const MarkFolders real = {folder_ + "/kv", folder_ + "/state"};
  ASSERT_TRUE(PendingDrops(real, "node://real").Add({root_, owner_, kStartUs}).ok());
  const PendingDrops test({folder_ + "/test", real.state}, "node://test");
  EXPECT_EQ(test.count(), 0u);
  EXPECT_TRUE(test.clears_of_other_stores().empty());
  EXPECT_EQ(PendingDrops(real, "node://heir").clears_of_other_stores().size(), 1u);
}

TEST_F(PendingClears, TheLostWritesOfBothFoldersCount) {
  const MarkFolders both = {folder_ + "/kv", folder_ + "/state"};
  LateWrites own(both, "s3://kv", kHorizonUs, kStartUs);
  LateWrites of_other_user({.kv = both.kv}, "s3://kv", kHorizonUs, kStartUs);
  Lose(own, {{root_}, "own"}, kStartUs);
  Lose(of_other_user, {{root_}, "other"}, kStartUs);
  LateWrites restarted(both, "s3://kv", kHorizonUs, kStartUs);
  EXPECT_EQ(restarted.BeginSweep(root_, kStartUs).keys, (Keys{"own", "other"}));
}

}  // namespace
}  // namespace kvasir
