#include "io/folder_disk.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string>

namespace kvasir {
namespace {

class FolderDiskTest : public testing::Test {
 protected:
  FolderDiskTest() {
    std::filesystem::create_directories(top_);
    ::setenv("XDG_STATE_HOME", state_.c_str(), /*replace=*/1);
  }
  ~FolderDiskTest() override {
    ::unsetenv("XDG_STATE_HOME");
    std::filesystem::remove_all(top_);
    std::filesystem::remove_all(state_);
  }

  // The record's first file.
  std::string Record() const {
    const std::filesystem::directory_iterator records(state_ + "/kvasir/mounts");
    return std::filesystem::path(records->path()).replace_extension();
  }

  const std::string top_ = testing::TempDir() + "/private_" + std::to_string(getpid());
  const std::string state_ = top_ + "_state";
};

TEST_F(FolderDiskTest, MissingParentsArePrivateAndOthersKeepTheirMode) {
  using std::filesystem::perms;
  std::filesystem::permissions(top_, perms::all);
  const std::string path = top_ + "/a/b/c/";
  ASSERT_EQ(EnsurePrivateFolder(FolderDisk::Of(path)), 0);
  for (const char* created : {"/a", "/a/b", "/a/b/c"})
    EXPECT_EQ(std::filesystem::status(top_ + created).permissions(), perms::owner_all) << created;
  EXPECT_EQ(std::filesystem::status(top_).permissions(), perms::all);
}

TEST_F(FolderDiskTest, NothingIsCreatedOnAnotherDevice) {
  const uint64_t other_device = FolderDisk::Of(top_).device + 1;
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/a", other_device}), ENODEV);
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/a/b", other_device}), ENODEV);
  EXPECT_TRUE(std::filesystem::is_empty(top_));
}

// A disk that is mounted again may get another number.
TEST_F(FolderDiskTest, AnExistingFolderMayBeOnAnyDevice) {
  EXPECT_EQ(EnsurePrivateFolder({top_, FolderDisk::Of(top_).device + 1}), 0);
}

TEST_F(FolderDiskTest, AMountPointThatIsNoneAnyMoreHasLostItsDisk) {
  const FolderDisk disk = {top_, FolderDisk::Of(top_).device, {Mount{top_}}};
  EXPECT_TRUE(disk.IsUnmounted());
  EXPECT_EQ(EnsurePrivateFolder(disk), ENODEV);
}

TEST_F(FolderDiskTest, ADeletedFolderHasNotLostItsDisk) {
  const FolderDisk disk = FolderDisk::Of(top_);
  std::filesystem::remove(top_);
  EXPECT_FALSE(disk.IsUnmounted());
}

TEST_F(FolderDiskTest, AFolderThatHasItsIdIsPresentWhateverItsMounts) {
  const std::string id = FolderDisk::AtStart(top_).id;
  std::ofstream(Record() + ".id") << id << "\n/gone /\n";
  EXPECT_FALSE(FolderDisk::Of(top_).is_absent());
  std::ofstream(top_ + "/folder-id") << "another\n";
  EXPECT_EQ(FolderDisk::AtStart(top_).absence(), kUnmountedDisk);
  std::filesystem::remove(Record());
  EXPECT_EQ(FolderDisk::AtStart(top_).id, "another");
}

TEST_F(FolderDiskTest, AFolderWithoutItsIdIsUnmountedIfAMountHasAnotherRoot) {
  FolderDisk disk = {top_, FolderDisk::Of(top_).device, MountsAbove("/proc/self"), "id"};
  EXPECT_FALSE(disk.IsUnmounted());
  disk.mounts.at(0).root = "/another";
  EXPECT_TRUE(disk.IsUnmounted());
}

TEST_F(FolderDiskTest, ANewOrDeletedFolderGetsTheRecordedId) {
  const std::string path = top_ + "/kv";
  const std::string id = FolderDisk::AtStart(path).id;
  EXPECT_NE(id, "");
  for (int round = 0; round < 2; ++round) {
    ASSERT_EQ(EnsurePrivateFolder(FolderDisk::Of(path)), 0);
    std::string written;
    std::ifstream(path + "/folder-id") >> written;
    EXPECT_EQ(written, id);
    std::filesystem::remove_all(path);
  }
}

TEST_F(FolderDiskTest, ARecordThatCannotGetItsIdKeepsItsMountPoints) {
  FolderDisk::AtStart(top_);
  std::filesystem::remove(Record() + ".id");
  std::filesystem::create_directories(Record() + ".id/in the way");
  std::ofstream(Record()) << "/proc\n";
  FolderDisk::AtStart(top_);
  std::string point;
  std::ifstream(Record()) >> point;
  EXPECT_EQ(point, "/proc");
}

TEST_F(FolderDiskTest, ARecordWithOnlyMountPointsCountsUntilThereIsAnId) {
  FolderDisk::AtStart(top_);
  std::filesystem::remove(Record() + ".id");
  std::filesystem::remove(top_ + "/folder-id");
  std::ofstream(Record()) << "/gone\n";
  EXPECT_TRUE(FolderDisk::AtStart(top_).is_absent());
  EXPECT_TRUE(std::filesystem::is_empty(top_));
  std::ofstream(Record()) << "/proc\n";
  EXPECT_NE(FolderDisk::AtStart(top_).id, "");
}

TEST_F(FolderDiskTest, ARelativePathBeginsInTheWorkingFolder) {
  EXPECT_EQ(FolderDisk::Of("no such folder/below").device, FolderDisk::Of(".").device);
}

TEST_F(FolderDiskTest, AFileOrADeadLinkInTheWayIsAnError) {
  std::ofstream(top_ + "/file").close();
  std::filesystem::create_directory_symlink(top_ + "/unmounted/disk", top_ + "/link");
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/file/kv", FolderDisk::Of(top_).device}), ENOTDIR);
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/link/kv", FolderDisk::Of(top_).device}), ENOENT);
}

}  // namespace
}  // namespace kvasir
