#include "route/decision.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

class RouteDecision : public ::testing::Test {
 protected:
  using enum Ending;
  RouteDecision() {
    for (const uint32_t engine : roster_.SetUrls({{"a", "b", "c", "d"}}))
      roster_.SetModels(engine, std::vector<std::string>{"m"});
    engines_.assign(4, {.answers_alike = true, .context_tokens = 100});
  }

  // The decisions for a request whose attempts, each at the first candidate, end in these ways.
  std::string Transcript(const std::vector<Ending>& endings) {
    AttemptHistory history;
    constexpr const char* kSteps[] = {"send", "continue", "wait", "refusal", "give up"};
    EngineRoster roster = roster_;
    Situation situation = {roster, "m", 0, engines_};
    std::string text;
    for (size_t i = 0;; ++i) {
      const auto [step, engines] = Decide(history, situation);
      text += kSteps[static_cast<size_t>(step)];
      if (step == Decision::Step::kPassRefusal)
        text += fmt::format(" of {}", history.refusal.value_or(AttemptResult()).engine);
      if (engines.empty()) return text;
      text += fmt::format(" {}", fmt::join(engines, ""));
      if (i == endings.size()) return text;
      text += ", ";
      if (endings[i] >= kUnreachable) roster.OnFailure(engines[0], false, 0);
      AttemptResult result = {engines[0],
                              endings[i],
                              false,
                              !has_begun_,
                              step == Decision::Step::kContinue,
                              engines_[engines[0]].context_tokens};
      if (endings[i] == kBusy) result.reply.status = busy_status_;
      result.is_kvasir = is_kvasir_;
      history.Add(result);
      if (has_begun_) situation.begun_context_tokens = 100;
    }
  }

  EngineRoster roster_;
  std::vector<EngineView> engines_;
  bool has_begun_ = false;
  bool is_kvasir_ = true;
  int busy_status_ = 503;
};

TEST_F(RouteDecision, FailuresAreRetriedTwiceAndDoubtIsNeverNotFound) {
  EXPECT_EQ(Transcript({kBusy, kBroken, kError}), "send 0123, send 123, send 23, refusal of 0");
  EXPECT_EQ(Transcript({kStaleSetup}), "send 0123, send 0123");
  EXPECT_EQ(Transcript({kNoResponse, kNoResponse, kNoResponse, kNoResponse}),
            "send 0123, send 123, send 23, send 3, refusal of 3");
  EXPECT_EQ(Transcript({kUnreachable, kNoResponse, kNoResponse, kNoResponse}),
            "send 0123, send 123, send 23, send 3, give up");
  engines_[2].context_tokens = 200;
  EXPECT_EQ(Transcript({kTooLong, kTooLong}), "send 0123, send 2, refusal of 2");
}

TEST_F(RouteDecision, EveryWorkingKvasirServerIsAskedBeforeTheClientGets429) {
  busy_status_ = 429;
  EXPECT_EQ(Transcript({kBusy, kBusy, kBusy, kBusy}),
            "send 0123, send 123, send 23, send 3, refusal of 3");
  EXPECT_EQ(Transcript({kError, kBusy, kError}), "send 0123, send 123, send 23, send 3");
  is_kvasir_ = false;
  EXPECT_EQ(Transcript({kBusy, kBusy, kBusy}), "send 0123, send 123, send 23, refusal of 2");
  is_kvasir_ = true;
  roster_.OnFailure(3, false, 0);
  EXPECT_EQ(Transcript({kBusy, kBusy, kBusy}), "send 012, send 12, send 2, refusal of 2");
}

TEST_F(RouteDecision, AServerThatStartsDoesNotHideThatAPromptIsNotCached) {
  AttemptResult starting = {0, kBusy};
  starting.reply.status = 503;
  AttemptHistory history;
  for (const AttemptResult& result : {starting, AttemptResult{1, kNoPrefix}, starting})
    history.Add(result);
  EXPECT_EQ(history.refusal.value_or(starting).ending, kNoPrefix);
}

TEST_F(RouteDecision, AServerThatStartsDoesNotHideThatTheOthersAreFull) {
  AttemptResult full = {0, kBusy}, starting = {1, kBusy};
  full.reply.status = 429;
  starting.reply.status = 503;
  AttemptHistory history;
  for (const AttemptResult& result : {starting, full, starting}) history.Add(result);
  EXPECT_EQ(history.refusal.value_or(starting).reply.status, 429);
}

TEST_F(RouteDecision, AnAnswerGoesToAnEqualThenBackThenToAShorterContext) {
  has_begun_ = true;
  EXPECT_EQ(Transcript({kBroken, kBroken, kBroken}),
            "send 0123, continue 123, continue 23, give up");
  engines_[1].answers_alike = false;
  engines_[2].context_tokens = 50;
  EXPECT_EQ(Transcript({kDrained, kBusy, kUnreachable, kBusy}),
            "send 0123, continue 3, continue 0, continue 2, wait");
}

TEST_F(RouteDecision, AModelIsLoadedOnlyWhereItIsNeeded) {
  engines_[0] = engines_[1] = {.sleeps = true, .needs_swap = true};
  engines_[2] = {.sleeps = true};
  EXPECT_EQ(Transcript({kBusy, kBusy}), "send 3, send 2, send 01");
  engines_[3].in_flight = 1;
  EXPECT_EQ(Transcript({}), "send 23");
}

}  // namespace
}  // namespace kvasir
