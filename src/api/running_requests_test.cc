#include "api/running_requests.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <nlohmann/json.hpp>

#include "base/clock.h"
#include "base/json.h"

namespace kvasir {
namespace {

constexpr TimeUs kShownSecondUs = 1'000'000;

TEST(RunningRequests, APrefillIsLoggedAfterFiveSecondsAndThenEveryTen) {
  RunningRequests running;
  const auto request = running.Add({"r1", "/v1/completions", "red", 0, "", 0, 8000}, 1);
  const auto lines_at = [&](TimeUs second) {
    return running.TakeLogLines(second * kShownSecondUs);
  };
  EXPECT_THAT(lines_at(100), testing::IsEmpty());  // It is queued.
  request->NotePrefill(0, {8000, 16, 528, kShownSecondUs, 90 * kShownSecondUs},
                       101 * kShownSecondUs);
  EXPECT_THAT(lines_at(104), testing::IsEmpty());
  EXPECT_THAT(lines_at(105),
              testing::ElementsAre(
                  "prefill of r1 on red: 528 of 8000 tokens (16 cached), 1 min 26 s left"));
  EXPECT_THAT(lines_at(114), testing::IsEmpty());
  EXPECT_THAT(lines_at(115), testing::ElementsAre(testing::EndsWith("1 min 16 s left")));
  request->NotePrefill(0, {8000, 16, 8000, 20 * kShownSecondUs, 0}, 120 * kShownSecondUs);
  request->NoteGenerated(0, 1);
  EXPECT_THAT(lines_at(130), testing::IsEmpty());
}

TEST(RunningRequests, ARequestThatHasComputedNothingIsNotLogged) {
  RunningRequests running;
  const auto request = running.Add({"r1", "/v1/completions", "red", 0, "", 0, 34}, 1);
  request->NotePrefill(0, {34, 25, 25, 0, std::nullopt}, 0);
  EXPECT_THAT(running.TakeLogLines(100 * kShownSecondUs), testing::IsEmpty());
}

TEST(RunningRequests, NoTimeIsShownBeforeAMeasurementOrAfterItHasRunOut) {
  RunningRequest request({"r1", "/v1/completions", "red", 0, "", 0, 288}, 1);
  request.NotePrefill(0, {288, 0, 0, 0, std::nullopt}, 0);
  EXPECT_TRUE(request.Entry(0)["left_ms"].is_null());
  EXPECT_EQ(DescribeProgress(request.Entry(0)), "0 of 288 tokens (0 cached)");
  request.NotePrefill(0, {288, 0, 40, kShownSecondUs, 6 * kShownSecondUs}, kShownSecondUs);
  EXPECT_EQ(DescribeProgress(request.Entry(kShownSecondUs)),
            "40 of 288 tokens (0 cached), 6 s left");
  EXPECT_TRUE(request.Entry(8 * kShownSecondUs)["left_ms"].is_null());
  EXPECT_EQ(DescribeProgress(request.Entry(8 * kShownSecondUs)), "40 of 288 tokens (0 cached)");
}

TEST(RunningRequests, OnlyItsClientSeesARequestAndOnlyWhileItRuns) {
  RunningRequests running;
  auto request = running.Add({"r1", "/v1/completions", "red", 1, "bob", 0, 10}, 1);
  EXPECT_EQ(running.Entries(1, "bob", 0).size(), 1U);
  EXPECT_EQ(running.Entries(1, "", 0).size(), 0U);
  EXPECT_EQ(running.Entries(0, "bob", 0).size(), 0U);
  request = nullptr;
  EXPECT_EQ(running.Entries(1, "bob", 0).size(), 0U);
}

TEST(RunningRequests, TheEstimateIncludesPromptsThatHaveNotBegun) {
  RunningRequest request({"r1", "/v1/embeddings", "red", 0, "", 0, 400}, 4);
  request.NotePrefill(0, {100, 0, 100, kShownSecondUs, 0}, kShownSecondUs);
  const Json entry = request.Entry(kShownSecondUs);
  EXPECT_NEAR(entry["left_ms"].get<double>(), 3000, 1);
  EXPECT_EQ(entry["prefill_tokens_per_s"], 100);
}

}  // namespace
}  // namespace kvasir
