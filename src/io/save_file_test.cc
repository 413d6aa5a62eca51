#include "io/save_file.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include <csignal>
#include <filesystem>
#include <fstream>
#include <string>

#include "io/descriptor.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

class SaveFileTest : public testing::Test {
 protected:
  SaveFileTest() {
    std::filesystem::create_directories(folder_);
    std::ofstream(path_) << "the earlier text";
  }
  ~SaveFileTest() override { std::filesystem::remove_all(folder_); }

  // No file can have more than `max_bytes`, so a write fails as on a full disk.
  Status SaveWithLittleRoom(std::string_view text, rlim_t max_bytes) const {
    rlimit before = {};
    ::getrlimit(RLIMIT_FSIZE, &before);
    const rlimit little = {max_bytes, before.rlim_max};
    const auto handler = std::signal(SIGXFSZ, SIG_IGN);
    ::setrlimit(RLIMIT_FSIZE, &little);
    Status saved = SaveFile(path_, text);
    ::setrlimit(RLIMIT_FSIZE, &before);
    (void)std::signal(SIGXFSZ, handler);
    return saved;
  }

  static std::string TextOf(const std::string& path) { return ReadText(path).value_or("missing"); }
  static uint32_t ModeOf(const std::string& path) {
    return static_cast<uint32_t>(std::filesystem::status(path).permissions());
  }

  const std::string folder_ = testing::TempDir() + "/save_" + std::to_string(getpid());
  const std::string path_ = folder_ + "/file";
  const std::string other_ = folder_ + "/other";
};

TEST_F(SaveFileTest, AFailureLeavesTheEarlierFileAndNoOther) {
  EXPECT_THAT(std::string(MessageOf(SaveWithLittleRoom(std::string(100, 'x'), 50))),
              testing::EndsWith("/file: cannot be written: File too large"));
  EXPECT_EQ(TextOf(path_), "the earlier text");
  std::filesystem::remove(path_);
  EXPECT_FALSE(SaveWithLittleRoom(std::string(100, 'x'), 50).ok());
  EXPECT_TRUE(std::filesystem::is_empty(folder_));
}

TEST_F(SaveFileTest, AFileWithTwoNamesKeepsBothAndSurvivesAFailure) {
  std::filesystem::create_hard_link(path_, other_);
  for (const rlim_t max_bytes : {5u, 50u}) {
    EXPECT_FALSE(SaveWithLittleRoom(std::string(100, 'x'), max_bytes).ok());
    EXPECT_EQ(TextOf(path_), "the earlier text");
  }
  for (const char* text : {"a text that is longer than the earlier one", "short"}) {
    ASSERT_TRUE(SaveFile(path_, text).ok());
    EXPECT_EQ(TextOf(other_), text);
  }
}

TEST_F(SaveFileTest, OnlyANewFileGetsTheGivenMode) {
  for (const uint32_t mode : {0600u, 0666u}) {
    ::chmod(path_.c_str(), mode);
    ASSERT_TRUE(SaveFile(path_, "new", 0640).ok());
    EXPECT_EQ(ModeOf(path_), mode);
  }
  ASSERT_TRUE(SaveFile(other_, "new", 0600).ok());
  EXPECT_EQ(ModeOf(other_), 0600u);
}

TEST_F(SaveFileTest, LinksAreFollowedEvenToAMissingFile) {
  std::filesystem::create_symlink("file", folder_ + "/between");
  std::filesystem::create_symlink(folder_ + "/between", other_);
  for (const char* text : {"over the file", "where none is"}) {
    ASSERT_TRUE(SaveFile(other_, text).ok());
    EXPECT_EQ(TextOf(path_), text);
    EXPECT_TRUE(std::filesystem::is_symlink(other_));
    std::filesystem::remove(path_);
  }
  std::filesystem::create_symlink("other", path_);
  EXPECT_FALSE(SaveFile(other_, "into a loop").ok());
}

TEST_F(SaveFileTest, APipeGetsTheText) {
  ASSERT_EQ(::mkfifo(other_.c_str(), 0600), 0);
  const Descriptor reader(::open(other_.c_str(), O_RDONLY | O_NONBLOCK));
  ASSERT_TRUE(SaveFile(other_, "new").ok());
  char text[8] = {};
  EXPECT_EQ(::read(reader.get(), text, sizeof(text) - 1), 3);
  EXPECT_STREQ(text, "new");
}

// The temporary name would be too long.
TEST_F(SaveFileTest, AFileThatCannotBeReplacedIsOverwritten) {
  const std::string path = folder_ + "/" + std::string(250, 'n');
  std::filesystem::rename(path_, path);
  ASSERT_TRUE(SaveFile(path, "new").ok());
  EXPECT_EQ(TextOf(path), "new");
}

TEST_F(SaveFileTest, AReadOnlyFileIsRefused) {
  if (::geteuid() == 0) GTEST_SKIP() << "root may write to any file";
  ::chmod(path_.c_str(), 0444);
  EXPECT_FALSE(SaveFile(path_, "new").ok());
  EXPECT_EQ(TextOf(path_), "the earlier text");
}

}  // namespace
}  // namespace kvasir
