#include "io/read_faults.h"

#include <gtest/gtest.h>

#include <csignal>
#include <filesystem>
#include <fstream>

#include "io/mapped_file.h"

namespace kvasir {
namespace {

// A page behind the end of a truncated file faults just as a bad sector does.
class ReadFaultDeathTest : public testing::Test {
 protected:
  void SetUp() override {
    std::ofstream(path_) << "content";
    file_ = *MappedFile::Open(path_);
    std::filesystem::resize_file(path_, 0);
  }
  void TearDown() override { std::filesystem::remove(path_); }

  char Read() const { return *reinterpret_cast<const volatile char*>(file_.bytes().data()); }

  const std::string path_ = fmt::format("{}/faulty-{}", testing::TempDir(), ::getpid());
  MappedFile file_;
};

TEST_F(ReadFaultDeathTest, AFileOfTheUserIsNamedAndKept) {
  EXPECT_NE(PopulatePages(file_.bytes()), 0);
  EXPECT_EXIT(Read(), testing::ExitedWithCode(1), "faulty-.*: cannot be read.*check the disk");
  EXPECT_TRUE(std::filesystem::exists(path_));
}

TEST_F(ReadFaultDeathTest, ARebuildableFileIsRemovedButNotItsSuccessor) {
  EXPECT_EXIT((MarkRebuildable(path_), Read()), testing::ExitedWithCode(1), "again to rebuild");
  EXPECT_FALSE(std::filesystem::exists(path_));
  std::ofstream(path_) << "rebuilt";
  EXPECT_EXIT((MarkRebuildable(path_), Read()), testing::ExitedWithCode(1), "cannot be read");
  EXPECT_TRUE(std::filesystem::exists(path_));
}

TEST_F(ReadFaultDeathTest, AnotherBusErrorStillEndsTheProcess) {
  EXPECT_DEATH(::raise(SIGBUS), "");
}

}  // namespace
}  // namespace kvasir
