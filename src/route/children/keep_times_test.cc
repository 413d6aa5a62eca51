#include "route/children/keep_times.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

constexpr KeepTimes::User kAnn = {1, 0}, kBob = {2, 0};
constexpr TimeUs kMinuteUs = 60'000'000;

TEST(KeepTimes, TheLastRequestOfASoleUserDecides) {
  KeepTimes times(/*usual_us=*/2 * kMinuteUs);
  EXPECT_EQ(times.SleepsAt(7), 7 + 2 * kMinuteUs);
  times.NoteUse(kAnn, kNever, 10);
  EXPECT_EQ(times.SleepsAt(10), kNever);
  times.NoteUse(kAnn, 0, 20);
  EXPECT_EQ(times.SleepsAt(20), 20);
  times.NoteUse(kAnn, std::nullopt, 30);
  EXPECT_EQ(times.SleepsAt(30), 30 + 2 * kMinuteUs);
}

TEST(KeepTimes, ARequestWithoutATimeShortensNone) {
  KeepTimes times(/*usual_us=*/kMinuteUs);
  times.NoteUse(kAnn, 60 * kMinuteUs, 0);
  times.NoteUse(kAnn, std::nullopt, 10);
  EXPECT_EQ(times.SleepsAt(10), 60 * kMinuteUs);
}

TEST(KeepTimes, AUserWithoutATimeKeepsTheModelForFiveMinutesAgainstOthers) {
  KeepTimes times;
  times.NoteUse(kAnn, std::nullopt, 0);
  EXPECT_EQ(times.SleepsAt(0), kNever);
  times.NoteUse(kBob, 0, kMinuteUs);
  EXPECT_EQ(times.SleepsAt(kMinuteUs), 5 * kMinuteUs);
  EXPECT_TRUE(times.IsKeptByOther(kBob, 5 * kMinuteUs - 1));
  EXPECT_FALSE(times.IsKeptByOther(kBob, 5 * kMinuteUs));
  EXPECT_FALSE(times.IsKeptByOther(kAnn, kMinuteUs));
}

TEST(KeepTimes, NoUserShortensTheTimeOfAnother) {
  KeepTimes times;
  times.NoteUse(kAnn, 60 * kMinuteUs, 0);
  times.NoteUse(kBob, kNever, kMinuteUs);
  times.Withdraw(kBob);
  times.ForgetPast(30 * kMinuteUs);
  EXPECT_EQ(times.SleepsAt(kMinuteUs), 60 * kMinuteUs);
  EXPECT_TRUE(times.IsKeptByOther(kBob, 30 * kMinuteUs));
}

}  // namespace
}  // namespace kvasir
