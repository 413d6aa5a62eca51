#include "hub/checked_mapping.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/eventually_for_test.h"

namespace kvasir {
namespace {

class CheckedMappingTest : public testing::Test {
 protected:
  static constexpr size_t kBytes = 1 << 20;

  void SetUp() override {
    std::ofstream(path_) << std::string(kBytes, 'a');
    mapping_ = *CheckedMapping::Open(path_);
    mapping_->SetPieces(CheckedMapping::PiecesOf(0, mapping_->file().bytes()));
  }
  void TearDown() override { std::filesystem::remove(path_); }

  bool Verify(size_t at) { return mapping_->Verify(mapping_->file().bytes().subspan(at, 1)); }

  // Repeats until the file system's clock has moved.
  void OverwriteUnderOldDate(size_t at) const {
    const std::string version = MappedFile::Open(path_)->version();
    const auto date = std::filesystem::last_write_time(path_);
    std::fstream(path_).seekp(static_cast<std::streamoff>(at)).put('b');
    const auto has_new_version = [&] {
      std::filesystem::last_write_time(path_, date);
      return MappedFile::Open(path_)->version() != version;
    };
    ASSERT_TRUE(Eventually(has_new_version));
  }

  const std::string path_ = fmt::format("{}/checked-{}", testing::TempDir(), ::getpid());
  std::unique_ptr<CheckedMapping> mapping_;
};

TEST_F(CheckedMappingTest, AWriteBetweenVerifyingAndComputingIsNoticed) {
  ASSERT_TRUE(Verify(0) && mapping_->Reverify());
  OverwriteUnderOldDate(0);
  EXPECT_FALSE(mapping_->Reverify());
}

TEST_F(CheckedMappingTest, PiecesOfEarlierStepsAreReadOnlyWhenTheyAreNeededAgain) {
  ASSERT_TRUE(Verify(0));
  mapping_->EndUse();
  ASSERT_TRUE(Verify(kBytes - 1));
  OverwriteUnderOldDate(0);
  EXPECT_TRUE(mapping_->Reverify());
  EXPECT_FALSE(Verify(0));
}

TEST_F(CheckedMappingTest, AfterAMoveUnderAReaderTheFileDoesNotMatter) {
  ASSERT_TRUE(mapping_->Verify(mapping_->file().bytes()) && mapping_->Reverify());
  const auto count_intact = [bytes = mapping_->file().bytes()] {
    return static_cast<size_t>(std::ranges::count(bytes, std::byte{'a'}));
  };
  {
    const std::jthread reader([&] { EXPECT_EQ(count_intact(), kBytes); });
    mapping_->MoveToMemory(kBytes, {});
  }
  std::filesystem::resize_file(path_, 0);
  EXPECT_TRUE(mapping_->Reverify());
  EXPECT_EQ(count_intact(), kBytes);
}

TEST_F(CheckedMappingTest, AWriteBeforeAMoveIsStillNoticed) {
  ASSERT_TRUE(mapping_->Verify(mapping_->file().bytes()) && mapping_->Reverify());
  OverwriteUnderOldDate(0);
  mapping_->MoveToMemory(kBytes, {});
  EXPECT_FALSE(mapping_->Reverify());
}

}  // namespace
}  // namespace kvasir
