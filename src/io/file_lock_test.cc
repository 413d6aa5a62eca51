#include "io/file_lock.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <atomic>
#include <ctime>
#include <filesystem>
#include <latch>
#include <thread>
#include <vector>

#include "base/status.h"
#include "io/writer_lock.h"

namespace kvasir {
namespace {

TEST(FileLock, TheMountSaysHowFarLocksReach) {
  const auto reach = [](const char* mount) {
    return LockReachIn(
        fmt::format("20 1 0:5 / / rw - gpfs g rw\n31 20 0:53 / /a\\040b rw shared:7 - {}\n", mount),
        "0:53");
  };
  for (const char* mount : {"ext4 /dev/sda rw", "tmpfs  rw", "fuse.fuse-overlayfs f rw"})
    EXPECT_EQ(reach(mount), LockReach::kLocalDisk) << mount;
  for (const char* mount : {"nfs4 s:/h rw,local_lock=none,hard", "lustre s@tcp:/l rw,flock"})
    EXPECT_EQ(reach(mount), LockReach::kAllMachines) << mount;
  for (const char* mount :
       {"nfs s:/h rw,nolock", "nfs4 s:/h rw,local_lock=flock,hard", "lustre s@tcp:/l rw,localflock",
        "lustre s@tcp:/l rw", "gpfs g rw", "fuse.sshfs s: rw"})
    EXPECT_EQ(reach(mount), LockReach::kUncertain) << mount;
}

class FileLeaseTest : public testing::Test {
 protected:
  FileLeaseTest() { std::filesystem::create_directory(folder_); }
  ~FileLeaseTest() override { std::filesystem::remove_all(folder_); }

  void LeaseOnAnotherMachine(time_t age_seconds) const {
    std::filesystem::remove(link_);
    std::filesystem::create_symlink("another-boot view 7 100 0a", link_);
    const timespec dates[] = {{0, UTIME_OMIT}, {::time(nullptr) - age_seconds, 0}};
    ASSERT_EQ(::utimensat(AT_FDCWD, link_.c_str(), dates, AT_SYMLINK_NOFOLLOW), 0);
  }

  static inline int folder_count_ = 0;  // A process warns of each path only once.
  const std::string folder_ =
      fmt::format("{}/lease-{}-{}", testing::TempDir(), ::getpid(), ++folder_count_);
  const std::string path_ = folder_ + "/file", link_ = folder_ + "/.file.writer";
};

TEST_F(FileLeaseTest, AnotherMachineKeepsItForAsLongAsItRenewsIt) {
  FileLease lease(path_);
  LeaseOnAnotherMachine(20);
  EXPECT_FALSE(lease.TryTake(/*has_lock=*/true, 0));
  LeaseOnAnotherMachine(0);
  EXPECT_FALSE(lease.TryTake(/*has_lock=*/true, FileLease::kSilenceUs));
  EXPECT_FALSE(lease.TryTake(/*has_lock=*/true, 2 * FileLease::kSilenceUs - 1));
  EXPECT_TRUE(lease.TryTake(/*has_lock=*/true, 2 * FileLease::kSilenceUs));
  EXPECT_FALSE(FileLease(path_).TryTake(/*has_lock=*/true, 0));
}

TEST_F(FileLeaseTest, OnlyAWriterWithNeitherLockNorLinkWarns) {
  const std::string path = folder_ + "/" + std::string(250, 'a');  // The link's name is too long.
  testing::internal::CaptureStderr();
  FileLease::RemoveIfDead(path);
  EXPECT_TRUE(FileLease(path).TryTake(/*has_lock=*/true, 0));
  EXPECT_EQ(testing::internal::GetCapturedStderr(), "");
  testing::internal::CaptureStderr();
  EXPECT_TRUE(FileLease(path).TryTake(/*has_lock=*/false, 0));
  EXPECT_THAT(testing::internal::GetCapturedStderr(),
              testing::HasSubstr("other writers are not excluded"));
}

TEST_F(FileLeaseTest, ExactlyOneOfManyTakesOver) {
  constexpr int kWaiters = 12;
  for (int round = 0; round < 10; ++round) {
    LeaseOnAnotherMachine(3600);
    std::atomic<int> holders = 0;
    std::latch ready(kWaiters), done(kWaiters);
    std::vector<std::jthread> threads;
    for (int i = 0; i < kWaiters; ++i) {
      threads.emplace_back([&] {
        FileLease lease(path_);
        ready.arrive_and_wait();
        if (lease.TryTake(/*has_lock=*/false, 0)) ++holders;
        done.arrive_and_wait();
      });
    }
    threads.clear();
    EXPECT_EQ(holders.load(), 1);
    EXPECT_TRUE(std::filesystem::is_empty(folder_));
  }
}

TEST_F(FileLeaseTest, AWriterDoesNotWaitOnALocalDiskAfterAReboot) {
  LeaseOnAnotherMachine(0);
  EXPECT_EQ(WriterLock(path_, WriterLock::Target::kFile).Take([] { return false; }), 0);
}

TEST_F(FileLeaseTest, AFolderStaysLostAfterTheSuccessorHasFinished) {
  std::filesystem::create_directory(path_);
  WriterLock lock(path_, WriterLock::Target::kFolder);
  ASSERT_EQ(lock.Take([] { return false; }), 0);
  std::filesystem::remove(link_);
  EXPECT_FALSE(lock.IsHeld());
}

TEST_F(FileLeaseTest, AWriterThatWasTakenOverLeavesItsSuccessorsFilesAlone) {
  {
    WriterLock lock(path_, WriterLock::Target::kLockFile);
    ASSERT_EQ(lock.Take([] { return false; }), 0);
    EXPECT_TRUE(lock.IsHeld());
    LeaseOnAnotherMachine(0);
    EXPECT_FALSE(lock.IsHeld());
  }
  EXPECT_TRUE(std::filesystem::is_symlink(link_) && std::filesystem::exists(path_));
}

}  // namespace
}  // namespace kvasir
