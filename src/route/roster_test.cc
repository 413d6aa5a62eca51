#include "route/roster.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

class EngineRosterTest : public ::testing::Test {
 protected:
  EngineRosterTest() { SetUrls({"a", "b", "c"}); }
  std::vector<uint32_t> SetUrls(const std::vector<std::string>& urls) {
    return roster_.SetUrls(urls);
  }
  std::vector<uint32_t> For(const std::string& model, const std::vector<uint32_t>& tried = {}) {
    return roster_.Candidates(model, tried);
  }
  EngineRoster roster_;
};

TEST_F(EngineRosterTest, AnEngineThatLeavesAndReturnsKeepsItsNumber) {
  EXPECT_THAT(SetUrls({"c", "d"}), ElementsAre(3));
  EXPECT_THAT(For(""), ElementsAre(2, 3));
  EXPECT_THAT(SetUrls({"a", "d"}), IsEmpty());
  EXPECT_THAT(For(""), ElementsAre(0, 3));
}

TEST_F(EngineRosterTest, ARequestGoesToEnginesThatHaveItsModel) {
  roster_.SetModels(0, std::vector<std::string>{"small"});
  roster_.SetModels(1, std::vector<std::string>{"small", "large"});
  roster_.SetModels(2, std::vector<std::string>{"large"});
  EXPECT_THAT(For("large"), ElementsAre(1, 2));
  EXPECT_THAT(For("large", {1}), ElementsAre(2));
  EXPECT_THAT(For("large", {1, 2}), IsEmpty());
  EXPECT_THAT(For("neither"), IsEmpty());
  roster_.OnFailure(1, false, 0);
  roster_.OnFailure(2, false, 1);
  EXPECT_THAT(For("large"), ElementsAre(1));  // Not 0, which works and does not have it.
}

TEST_F(EngineRosterTest, ANameThatIsNotListedIsAcceptedOnlyIfThereIsOneModel) {
  using Match = EngineRoster::Match;
  using Names = std::vector<std::string>;
  roster_.SetModels(0, Names{"small"});
  roster_.SetModels(1, Names{"small", "alias"});
  EXPECT_EQ(roster_.MatchOf("other"), Match::kUndecided);
  EXPECT_THAT(For("other"), IsEmpty());
  EXPECT_THAT(For(""), ElementsAre(0, 1));
  roster_.SetModels(2, Names{"small"});
  EXPECT_THAT(For("other"), ElementsAre(0, 1, 2));
  roster_.SetModels(2, Names{"small", "large"});
  EXPECT_EQ(roster_.MatchOf("other"), Match::kWrong);
  roster_.SetModels(2, Names{});
  EXPECT_THAT(For("other"), ElementsAre(2));
  EXPECT_THAT(For("small"), ElementsAre(0, 1));
  SetUrls({"a"});
  EXPECT_THAT(For("other"), ElementsAre(0));
  for (const char* name : {"alias", "large"}) {
    EXPECT_EQ(roster_.MatchOf(name), Match::kGone);
    EXPECT_THAT(For(name), IsEmpty());
  }
}

TEST_F(EngineRosterTest, AnEngineThatFailsIsCheckedInGrowingPauses) {
  EXPECT_THAT(roster_.TakeChecks(0), ElementsAre(0, 1, 2));
  EXPECT_THAT(roster_.TakeChecks(1'000'000), IsEmpty());
  EXPECT_TRUE(roster_.OnFailure(0, true, 0));
  EXPECT_FALSE(roster_.OnFailure(0, false, 0));  // Its other requests end for the same reason.
  TimeUs now = 0;
  std::vector<TimeUs> pauses;
  for (int i = 0; i < 9; ++i) {
    const TimeUs before = now;
    while (roster_.TakeChecks(now).empty()) now += 100'000;
    pauses.push_back((now - before) / 100'000);
    EXPECT_FALSE(roster_.OnFailure(0, true, now));
    EXPECT_THAT(For(""), ElementsAre(1, 2));
  }
  EXPECT_THAT(pauses, ElementsAre(5, 10, 20, 40, 80, 160, 300, 300, 300));
  EXPECT_TRUE(roster_.OnSuccess(0, now, 2'000'000));
  EXPECT_THAT(For(""), ElementsAre(0, 1, 2));
}

TEST_F(EngineRosterTest, TheCallerLimitsThosePauses) {
  for (TimeUs now = 0; now < 60'000'000; now = roster_.engines()[0].check_at) {
    roster_.OnFailure(0, true, now, /*max_pause_us=*/2'000'000);
    EXPECT_LE(roster_.engines()[0].check_at, now + 2'000'000);
  }
}

TEST_F(EngineRosterTest, AnEngineThatAnswersThreeRequestsWithErrorsRestsEverLonger) {
  for (const uint32_t engine : roster_.TakeChecks(0)) roster_.OnSuccess(engine, 0, kNever / 2);
  EXPECT_FALSE(roster_.OnError(0, 0));
  EXPECT_FALSE(roster_.OnError(0, 0));
  TimeUs now = 0;
  for (const TimeUs seconds : {2, 4, 8, 16, 32, 60, 60}) {
    EXPECT_TRUE(roster_.OnError(0, now));
    now += seconds * 1'000'000;
    EXPECT_FALSE(roster_.OnSuccess(0, now - 1, 2'000'000));  // Its health checks do not count.
    EXPECT_THAT(For(""), ElementsAre(1, 2));
    EXPECT_THAT(roster_.TakeChecks(now), ElementsAre(0));
    EXPECT_TRUE(roster_.OnSuccess(0, now, 2'000'000));
  }
  roster_.OnGoodAnswer(0);
  EXPECT_FALSE(roster_.OnError(0, now));
  SetUrls({"a"});
  for (int i = 0; i < 5; ++i) EXPECT_FALSE(roster_.OnError(0, now)) << "no other engine works";
}

}  // namespace
}  // namespace kvasir
