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
  ASSERT_EQ(EnsurePrivateFolder(path, DeviceOfFolder(path)), 0);
  for (const char* created : {"/a", "/a/b", "/a/b/c"})
    EXPECT_EQ(std::filesystem::status(top_ + created).permissions(), perms::owner_all) << created;
  EXPECT_EQ(std::filesystem::status(top_).permissions(), perms::all);
}

TEST_F(PrivateFolderTest, NothingIsCreatedOnAnotherDevice) {
  const uint64_t other_device = DeviceOfFolder(top_) + 1;
  EXPECT_EQ(EnsurePrivateFolder(top_ + "/a", other_device), ENODEV);
  EXPECT_EQ(EnsurePrivateFolder(top_ + "/a/b", other_device), ENODEV);
  EXPECT_TRUE(std::filesystem::is_empty(top_));
}

// A disk that is mounted again may get another number.
TEST_F(PrivateFolderTest, AnExistingFolderMayBeOnAnyDevice) {
  EXPECT_EQ(EnsurePrivateFolder(top_, DeviceOfFolder(top_) + 1), 0);
}

TEST_F(PrivateFolderTest, ARelativePathBeginsInTheWorkingFolder) {
  EXPECT_EQ(DeviceOfFolder("no such folder/below"), DeviceOfFolder("."));
}

TEST_F(PrivateFolderTest, AFileOrADeadLinkInTheWayIsAnError) {
  std::ofstream(top_ + "/file").close();
  std::filesystem::create_directory_symlink(top_ + "/unmounted/disk", top_ + "/link");
  EXPECT_EQ(EnsurePrivateFolder(top_ + "/file/kv", DeviceOfFolder(top_)), ENOTDIR);
  EXPECT_EQ(EnsurePrivateFolder(top_ + "/link/kv", DeviceOfFolder(top_)), ENOENT);
}

}  // namespace
}  // namespace kvasir
