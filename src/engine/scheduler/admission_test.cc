// Requests that start or wait when memory is short, when they share a prefix, or under a speed goal.
#include <gtest/gtest.h>

#include "engine/scheduler/contest_for_test.h"

namespace kvasir {
namespace {

TEST(Passing, AShortRequestDoesNotPassOnlyToBePreempted) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .row_us = 1000});
  contest.RunUntilToken(contest.Submit({.tokens = 200, .prompt_tokens = 500}));
  contest.Submit({.prompt_tokens = 700});
  contest.Submit({.tokens = 100, .prompt_tokens = 100});
  contest.Finish();
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Passing, AStarvedKeyPassesWithAnyRequestThatFits) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .row_us = 50'000});
  contest.RunUntilToken(contest.Submit({.rival = 0, .tokens = 300, .prompt_tokens = 100}));
  contest.Submit({.rival = 1, .prompt_tokens = 700});
  contest.Step();
  contest.Submit({.rival = 2, .prompt_tokens = 400});
  contest.Finish();
  EXPECT_LT(contest.rival(2).longest_wait_us, 5 * kSecondUs);
}

TEST(Suspension, AKeyWhoseAnswersCannotAllFitShutsOutNoOtherKey) {
  Contest contest({.places = 2, .blocks = kBlocksForOne});
  for (int i = 0; i < 2; ++i) contest.Submit({.rival = 0, .tokens = 730});
  contest.RunFor(10 * kSecondUs);
  contest.Submit({.rival = 1, .tokens = 20});
  contest.Finish();
  EXPECT_LT(contest.rival(1).longest_wait_us, 5 * kSecondUs);
}

TEST(Suspension, ARequestWithoutMaxTokensGetsAPlaceInASmallMemory) {
  Contest contest({.places = 2, .blocks = kBlocksForOne});
  for (int i = 0; i < 2; ++i) contest.Submit({.rival = 0, .tokens = 300});
  contest.RunFor(10 * kSecondUs);
  const TimeUs asked_at = contest.now();
  const auto& open_ended = contest.Submit({.rival = 1, .tokens = 730, .length_given = false});
  contest.RunUntilToken(open_ended);
  EXPECT_LT(open_ended.first_token_at - asked_at, 5 * kSecondUs);
}

// A load cannot drop pins. Only a sequence that computes, and is open alone, can.
TEST(Loading, ARequestStartsEvenIfPinsLeaveNoMemoryForItsLoad) {
  Contest contest({.blocks = kBlocksForOne, .has_store = true, .row_us = 10'000});
  const Contest::Ask large = {.rival = 0, .prompt_tokens = 700, .shared_tokens = 690};
  const Contest::Ask pinned = {.rival = 1, .prompt_tokens = 330, .shared_tokens = 320};
  for (const Contest::Ask& ask : {large, pinned}) {
    contest.RunUntilToken(contest.Submit(ask));
    contest.RunFor(kSecondUs);
  }
  contest.Pin(pinned);
  const auto& again = contest.Submit(large);
  contest.RunFor(10 * kSecondUs);
  EXPECT_EQ(again.tokens, 1U);
}

// The follower's first lookup misses. Then its prefix is computed, saved, and evicted.
TEST(Loading, ARequestThatHasLostItsPlaceAsksTheStoresAgain) {
  Contest contest({.places = 2, .blocks = kBlocksForOne, .has_store = true, .row_us = 10'000});
  const Contest::Ask ask = {.tokens = 10, .prompt_tokens = 330, .shared_tokens = 320};
  contest.Submit(ask);
  const auto& follower = contest.Submit(ask);
  while (follower.stream->waits_for()->load() != WaitReason::kPrefix) contest.Step();
  contest.Submit({.rival = 1, .tokens = 40});
  contest.Submit({.rival = 2, .prompt_tokens = 690});
  contest.Finish();
  EXPECT_GT(follower.summary.stored_tokens.disk, 0U);
  EXPECT_EQ(follower.summary.cached_tokens, 320U);
}

TEST(Scoring, WithRecurrentLayersTheSecondAnswerOfAMultipleChoiceRepeatsLittleOfItsQuestion) {
  Contest contest({.row_us = 1000, .computing = 1});
  const Contest::Ask ask = {
      .prompt_tokens = 240, .shared_tokens = 215, .output = Output::kScoresAndTokens};
  contest.RunUntilToken(contest.Submit(ask));
  const auto& second = contest.Submit(ask);
  contest.Finish();
  EXPECT_GE(second.summary.cached_tokens, 200U);
}

// The goal is out of reach, so chats have one place.
constexpr Contest::Rules kOneChatAtATime = {.places = 4, .row_us = 10'000, .min_speed = 1000};

TEST(UnderAGoal, AChatThatWaitsForItsPlaceHoldsUpNoEmbeddingOfItsKey) {
  Contest contest(kOneChatAtATime);
  const auto& running = contest.Submit({.tokens = 200});
  contest.RunUntilToken(running, 10);
  const auto& waiting = contest.Submit({});
  const auto& embedding = contest.Submit({.output = Output::kVector});
  contest.RunUntilToken(embedding);
  EXPECT_LT(running.tokens, 20U);
  EXPECT_EQ(waiting.tokens, 0U);
}

TEST(UnderAGoal, ShortEmbeddingsLeaveAStreamAboutAThirdOfItsSpeed) {
  Contest contest(kOneChatAtATime);
  const auto& stream = contest.Submit({.tokens = 110});
  contest.RunUntilToken(stream, 10);
  for (int i = 0; i < 20; ++i) contest.Submit({.prompt_tokens = 100, .output = Output::kVector});
  const TimeUs began_at = contest.now();
  contest.RunUntilToken(stream, 110);
  EXPECT_LE(contest.now() - began_at, 3.5 * 100 * kOneChatAtATime.row_us);
}

}  // namespace
}  // namespace kvasir
