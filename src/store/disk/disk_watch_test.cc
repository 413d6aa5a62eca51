#include "store/disk/disk_watch.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <string>
#include <thread>

#include "store/disk/disk_files.h"

namespace kvasir {
namespace {

class DiskWatchTest : public testing::Test {
 protected:
  bool HangsAfter(int turns) {
    for (int turn = 0; turn < turns; ++turn) watch_.CountTurn();
    return watch_.hangs();
  }

  DiskWatch watch_;
  const DiskWatch::Thread watched_{watch_};
};

TEST_F(DiskWatchTest, ADiskHangsFromThirtyTurnsOfOneStepUntilThatEnds) {
  DiskWatch::BeginStep();
  EXPECT_FALSE(HangsAfter(29));
  EXPECT_TRUE(HangsAfter(1));
  DiskWatch::BeginStep();
  EXPECT_FALSE(watch_.hangs());
}

TEST_F(DiskWatchTest, AnIdleDiskDoesNotHang) {
  EXPECT_FALSE(HangsAfter(1000));
  DiskWatch::BeginStep();
  DiskWatch::Rest();
  EXPECT_FALSE(HangsAfter(1000));
}

// A frozen file system still answers those that only read.
TEST_F(DiskWatchTest, TheStepsOfOtherThreadsHideNoHang) {
  DiskWatch::BeginStep();
  ASSERT_TRUE(HangsAfter(30));
  std::thread([this] {
    const DiskWatch::Thread other(watch_);
    DiskWatch::BeginStep();
  }).join();
  std::thread(DiskWatch::BeginStep).join();
  EXPECT_TRUE(watch_.hangs());
}

TEST_F(DiskWatchTest, ALongPassOverASlowDiskIsNoHang) {
  const DiskFiles files(testing::TempDir() + "/watch_" + std::to_string(getpid()));
  BlockHash root, name;
  for (const int number : {1, 2, 3}) {
    root.bytes[0] = static_cast<uint8_t>(number);
    std::filesystem::create_directories(files.FolderOf(root));
  }
  for (const int number : {1, 2, 3}) {
    name.bytes[0] = static_cast<uint8_t>(number);
    std::ofstream(files.FolderOf(root) + "/" + ToHex(name)).close();
  }
  int visit_count = 0;
  const auto take_long = [&](const BlockHash&) {
    ++visit_count;
    EXPECT_FALSE(HangsAfter(20));
    return false;
  };
  DiskWatch::BeginStep();
  files.AnyBlock(root, take_long);
  files.Tidy(take_long);
  EXPECT_EQ(visit_count, 6);
  std::filesystem::remove_all(files.directory());
}

}  // namespace
}  // namespace kvasir
