#include "io/private_folder.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <fstream>
#include <string>

namespace kvasir {
namespace {

class PrivateFolderTest : public testing::Test {
 protected:
  PrivateFolderTest() { std::filesystem::create_directories(top_); }
  ~PrivateFolderTest() override { std::filesystem::remove_all(top_); }

  const std::string top_ = testing::TempDir() + "/private_" + std::to_string(getpid());
};

TEST_F(PrivateFolderTest, MissingParentsArePrivateAndOthersKeepTheirMode) {
  using std::filesystem::perms;
  std::filesystem::permissions(top_, perms::all);
  const std::string path = top_ + "/a/b/c/";
  ASSERT_EQ(EnsurePrivateFolder(FolderDisk::Of(path)), 0);
  for (const char* created : {"/a", "/a/b", "/a/b/c"})
    EXPECT_EQ(std::filesystem::status(top_ + created).permissions(), perms::owner_all) << created;
  EXPECT_EQ(std::filesystem::status(top_).permissions(), perms::all);
}

TEST_F(PrivateFolderTest, NothingIsCreatedOnAnotherDevice) {
  const uint64_t other_device = FolderDisk::Of(top_).device + 1;
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/a", other_device}), ENODEV);
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/a/b", other_device}), ENODEV);
  EXPECT_TRUE(std::filesystem::is_empty(top_));
}

// A disk that is mounted again may get another number.
TEST_F(PrivateFolderTest, AnExistingFolderMayBeOnAnyDevice) {
  EXPECT_EQ(EnsurePrivateFolder({top_, FolderDisk::Of(top_).device + 1}), 0);
}

TEST_F(PrivateFolderTest, AMountPointThatIsNoneAnyMoreHasLostItsDisk) {
  const FolderDisk disk = {top_, FolderDisk::Of(top_).device, /*mount_points=*/{top_}};
  EXPECT_TRUE(disk.IsUnmounted());
  EXPECT_EQ(EnsurePrivateFolder(disk), ENODEV);
}

TEST_F(PrivateFolderTest, ADeletedFolderHasNotLostItsDisk) {
  const FolderDisk disk = FolderDisk::Of(top_);
  std::filesystem::remove(top_);
  EXPECT_FALSE(disk.IsUnmounted());
}

TEST_F(PrivateFolderTest, ARelativePathBeginsInTheWorkingFolder) {
  EXPECT_EQ(FolderDisk::Of("no such folder/below").device, FolderDisk::Of(".").device);
}

TEST_F(PrivateFolderTest, AFileOrADeadLinkInTheWayIsAnError) {
  std::ofstream(top_ + "/file").close();
  std::filesystem::create_directory_symlink(top_ + "/unmounted/disk", top_ + "/link");
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/file/kv", FolderDisk::Of(top_).device}), ENOTDIR);
  EXPECT_EQ(EnsurePrivateFolder({top_ + "/link/kv", FolderDisk::Of(top_).device}), ENOENT);
}

}  // namespace
}  // namespace kvasir
