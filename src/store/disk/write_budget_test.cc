#include "store/disk/write_budget.h"

#include <gtest/gtest.h>

#include <cerrno>

namespace kvasir {
namespace {

TEST(WriteBudget, AllProcessesTogetherWriteTenTimesTheLimitInADay) {
  constexpr TimeUs kBegan = 5'000'000, kDay = TimeUs{24} * 3600 * 1'000'000;
  WriteBudget budget;
  budget.Resume({kBegan, 400});
  budget.NoteWritesOfOthers(500);
  budget.NoteWrite(60, 0, 0);
  budget.NoteWrite(60, EIO, 0);
  EXPECT_EQ(budget.Today(kBegan + kDay), (DiskJournal::Day{kBegan, 960}));
  EXPECT_EQ(budget.WhyNoRoom(40, 100), "");
  EXPECT_TRUE(budget.WhyNoRoom(41, 100).starts_with("the limit for today"));
  EXPECT_EQ(budget.Today(kBegan + kDay + 1), (DiskJournal::Day{kBegan + kDay + 1, 0}));
  EXPECT_EQ(budget.WhyNoRoom(100, 100), "");
  EXPECT_EQ(budget.WhyNoRoom(101, 100), "the disk has too little free space");
  EXPECT_EQ(budget.Today(kBegan).began, kBegan) << "the wall clock was set back";
}

TEST(WriteBudget, PausesAfterFailuresUntilAFullDiskHasRoom) {
  WriteBudget budget;
  budget.NoteWrite(1, EIO, 0);
  budget.NoteWrite(1, EIO, 10);  // It was under way when the first one failed.
  EXPECT_FALSE(budget.NoteFreeSpace());
  EXPECT_FALSE(budget.Allows(1, 100, 999'999));
  EXPECT_TRUE(budget.Allows(1, 100, 1'000'000));
  budget.NoteWrite(1, ENOSPC, 1'000'000);
  EXPECT_FALSE(budget.Allows(1, 100, 2'999'999));
  EXPECT_TRUE(budget.NoteFreeSpace());
  EXPECT_TRUE(budget.Allows(1, 100, 1'000'001));
}

}  // namespace
}  // namespace kvasir
