// Keys that compete for places and memory, on a clock that only the steps move. The judge sees what
// clients see: when each key gets tokens, and how many rows the engine has computed.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <map>
#include <string>
#include <vector>

#include "base/rng.h"
#include "engine/fake_engine_for_test.h"
#include "engine/scheduler/contest_for_test.h"

namespace kvasir {
namespace {

TEST(Turns, AQuietKeyGetsAPlaceWithinFiveSecondsAndTheSizeOfAPriorityDoesNotMatter) {
  for (const bool by_clients : {false, true}) {
    std::map<int32_t, TimeUs> waits;
    for (const int32_t priority : {0, -1, -1000}) {
      Contest contest({.places = 8, .by_clients = by_clients, .row_us = 10'000});
      contest.Submit({.rival = 0, .tokens = 120, .priority = priority, .choices = 8});
      contest.RunFor(kSecondUs);
      const TimeUs asked_at = contest.now();
      const auto& quiet = contest.Submit({.rival = 1, .tokens = 4});
      contest.Finish();
      waits[priority] = quiet.first_token_at - asked_at;
      EXPECT_LE(contest.surplus_rows(), 0);
    }
    EXPECT_LT(waits[0], kSecondUs / 2);
    EXPECT_LT(waits[-1], 5 * kSecondUs);
    EXPECT_EQ(waits[-1000], waits[-1]);
  }
}

TEST(Turns, ABetterPriorityLeavesARunningStreamItsPlaceAndItsMemory) {
  Contest contest({.places = 4, .blocks = kBlocksForOne});
  const auto& stream = contest.Submit({.rival = 0, .tokens = 300});
  contest.RunFor(kSecondUs);
  contest.Submit({.rival = 1, .tokens = 300, .priority = -1000, .choices = 8});
  while (stream.ended_at == kNever) contest.Step();
  EXPECT_GT(contest.counters().preemptions, 0U);
  EXPECT_EQ(contest.rival(0).longest_wait_us, 0);
}

TEST(Turns, EqualKeysGetEqualSharesOfThePlaces) {
  Contest contest({.places = 8, .row_us = 1000});
  for (const uint32_t rival : {0, 1}) {
    contest.Submit({.rival = rival, .tokens = 200, .choices = 8});
    contest.RunFor(kSecondUs / 10);
  }
  EXPECT_EQ(contest.rival(0).places, 4U);
  EXPECT_EQ(contest.rival(1).places, 4U);
}

TEST(Turns, PriorityDecidesWhichKeyGoesFirst) {
  Contest contest({});
  const auto& running = contest.Submit({.rival = 0, .tokens = 100});
  contest.Step();
  const auto& worse = contest.Submit({.rival = 1, .priority = 1});
  const auto& better = contest.Submit({.rival = 2, .priority = -1});
  contest.Finish();
  EXPECT_LT(better.ended_at, running.ended_at);
  EXPECT_LT(running.ended_at, worse.ended_at);
}

TEST(Turns, KeysTakeTurnsOfThirtySecondsInMemoryOrThroughAStore) {
  for (const Contest::Rules& rules :
       {Contest::Rules{}, Contest::Rules{.blocks = kBlocksForOne, .has_store = true},
        Contest::Rules{.places = 4, .blocks = kBlocksForOne, .has_store = true}}) {
    Contest contest(rules);
    const uint32_t prompt_tokens = rules.places == 1 ? 4 : 400;
    for (const uint32_t rival : {0, 1})
      contest.Submit(
          {.rival = rival, .tokens = 750 - prompt_tokens, .prompt_tokens = prompt_tokens});
    contest.Finish();
    for (const uint32_t rival : {0, 1}) {
      // The store's confirmation and the block border take a few steps.
      // A prefill does not yield to an equal one, so the second key also waits for the first's.
      const TimeUs prefill_us = rival == 1 && rules.places > 1 ? prompt_tokens * rules.row_us : 0;
      const TimeUs wait_us = contest.rival(rival).longest_wait_us - prefill_us;
      EXPECT_GT(wait_us, 29 * kSecondUs);
      EXPECT_LT(wait_us, 30 * kSecondUs + 3 * contest.longest_step_us() + 3 * kSecondUs);
    }
    EXPECT_EQ(contest.surplus_rows(), 0);
  }
}

TEST(Turns, TheBetterPriorityGetsMostTurnsAlsoAgainstSeveralKeysAndWithShortRequests) {
  for (const uint32_t tokens : {10, 1000}) {
    Contest contest({.row_us = 400'000});
    for (uint32_t i = 0; i < 2000 / tokens; ++i)
      contest.Submit({.rival = 0, .tokens = tokens, .priority = -1000, .prompt_tokens = 1});
    for (const uint32_t rival : {1, 2, 3}) contest.Submit({.rival = rival, .tokens = 1000});
    contest.RunFor(280 * kSecondUs);
    EXPECT_NEAR(contest.rival(0).tokens, 475, 25);
    for (const uint32_t rival : {1, 2, 3}) EXPECT_NEAR(contest.rival(rival).tokens, 75, 10);
  }
}

TEST(Turns, IfNoStoreWouldHoldItsKvTheRequestFinishesAndTheWaitingKeyGoesNext) {
  for (const std::string why : {"no store", "dead store", "no_store"}) {
    SCOPED_TRACE(why);
    Contest contest({.blocks = kBlocksForOne, .has_store = why != "no store"});
    const Contest::Ask ask = {.rival = 0, .tokens = 700, .no_store = why == "no_store"};
    const auto& running = contest.Submit(ask);
    const auto& backlog = contest.Submit(ask);
    contest.RunFor(10 * kSecondUs);
    contest.store().set_dead(why == "dead store");
    const auto& waiting = contest.Submit({.rival = 1, .tokens = 200});
    contest.Finish();
    EXPECT_LT(running.ended_at, waiting.first_token_at);
    EXPECT_LT(waiting.ended_at, backlog.first_token_at);
    EXPECT_EQ(contest.surplus_rows(), 0);
  }
}

TEST(Turns, KeysThatCanGetNoPlaceDoNotLookUpTheirPromptsAtEveryStep) {
  constexpr uint32_t kKeyCount = 10;
  Contest contest({.places = 2, .blocks = kBlocksForOne});
  for (uint32_t rival = 0; rival < kKeyCount; ++rival)
    contest.Submit({.rival = rival, .tokens = 700});
  contest.RunFor(50 * kSecondUs);
  EXPECT_EQ(contest.counters().waiting, kKeyCount - 2);
  EXPECT_EQ(contest.kv_counters().queries, 2U);
}

TEST(Turns, APromptThatWaitsForMemoryCountsAsOneLookup) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .row_us = 1000});
  for (const uint32_t rival : {0, 1})
    contest.Submit({.rival = rival, .tokens = 50, .prompt_tokens = 500});
  contest.Finish();
  const KvCounters counters = contest.kv_counters();
  EXPECT_EQ(counters.queries, 2U);
  EXPECT_EQ(counters.query_tokens, 1000U);
}

TEST(Turns, ARecurrentSequenceIsSuspendedOrComputesOnlyItsLastTokenAgain) {
  for (const uint32_t computing : {2, 3}) {
    Contest contest({.places = 2, .has_store = true, .row_us = 1000, .computing = computing});
    contest.Submit({.rival = 0, .tokens = 100, .choices = 2});
    contest.RunFor(kSecondUs / 20);
    contest.Submit({.rival = 1, .tokens = 4});
    contest.Finish();
    EXPECT_EQ(contest.counters().yields, 1U);
    EXPECT_EQ(contest.counters().recomputed_tokens, computing > 2 ? 0U : 1U);
  }
}

TEST(Turns, ARequestThatDoesNotFitHoldsUpNoSmallOneOfAnotherKey) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .row_us = 50'000});
  const auto& running = contest.Submit({.rival = 0, .tokens = 500, .prompt_tokens = 100});
  contest.RunFor(6 * kSecondUs);
  contest.Submit({.rival = 1, .prompt_tokens = 700});
  contest.Step();
  const auto& small = contest.Submit({.rival = 2});
  contest.Finish();
  EXPECT_LT(contest.rival(2).longest_wait_us, 5 * kSecondUs);
  EXPECT_LT(small.ended_at, running.ended_at);
}

TEST(Turns, APrefillYieldsItsMemoryOnlyToAShorterOne) {
  for (const uint32_t prompt_tokens : {200, 700}) {
    Contest contest({.places = 4, .blocks = kBlocksForOne, .has_store = true});
    const auto& first = contest.Submit({.rival = 0, .tokens = 50, .prompt_tokens = 700});
    const auto& backlog = contest.Submit({.rival = 0, .prompt_tokens = 700});
    const auto& second = contest.Submit({.rival = 1, .tokens = 50, .prompt_tokens = prompt_tokens});
    contest.Finish();
    EXPECT_EQ(contest.counters().yields, prompt_tokens < 700 ? 1U : 0U);
    EXPECT_EQ(first.ended_at < second.first_token_at, prompt_tokens == 700);
    EXPECT_LT(second.ended_at, backlog.first_token_at);
    EXPECT_EQ(contest.surplus_rows(), 0);
  }
}

TEST(Turns, NoStreamPausesForARequestThatWouldStillLackMemory) {
  Contest contest({.places = 8, .blocks = kBlocksForOne, .has_store = true, .row_us = 10'000});
  for (int i = 0; i < 3; ++i) contest.Submit({.rival = 0, .tokens = 80});
  contest.Submit({.rival = 2, .tokens = 100, .prompt_tokens = 300, .no_store = true});
  while (contest.rival(2).tokens == 0) contest.Step();
  const auto& large = contest.Submit({.rival = 1, .prompt_tokens = 600});
  for (int i = 0; i < 50; ++i) {
    contest.Step();
    ASSERT_EQ(contest.rival(0).places, 3U);
    ASSERT_EQ(large.stream->waits_for()->load(), WaitReason::kMemory);
  }
}

TEST(Turns, RunningSequencesPauseRatherThanGrowIntoTheMemoryOfASuspendedOne) {
  Contest contest({.places = 2, .blocks = kBlocksForOne, .row_us = 1000});
  contest.Submit({.rival = 0, .tokens = 360});
  const auto& suspended = contest.Submit({.rival = 0, .tokens = 360});
  for (int i = 0; i < 100; ++i) contest.Step();
  const auto& quiet = contest.Submit({.rival = 1, .tokens = 360});
  contest.Step();
  EXPECT_EQ(quiet.tokens, 1U);
  EXPECT_EQ(suspended.stream->waits_for()->load(), WaitReason::kTurn);
  for (int i = 0; i < 200; ++i) contest.Step();
  EXPECT_EQ(quiet.stream->waits_for()->load(), WaitReason::kMemory);
  contest.Finish();
  EXPECT_EQ(contest.counters().preemptions, 0U);
}

TEST(Turns, ASequenceThatPausesForASuspendedOneStillReachesItsBorderToYield) {
  Contest contest({.places = 2, .blocks = kBlocksForOne, .has_store = true, .row_us = 1000});
  for (int i = 0; i < 2; ++i) contest.Submit({.rival = 0, .tokens = 360});
  for (int i = 0; i < 100; ++i) contest.Step();
  const auto& paused = contest.Submit({.rival = 1, .tokens = 360});
  for (int i = 0; i < 200; ++i) contest.Step();
  ASSERT_EQ(paused.stream->waits_for()->load(), WaitReason::kMemory);
  contest.Submit({.rival = 2, .priority = -1, .prompt_tokens = 340});
  contest.Finish();
  EXPECT_GE(contest.counters().preemptions, 2U);
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Turns, ASuspendedSequenceMovesToAStoreForAThirdKeyEvenIfThatHasRestartedEmpty) {
  Contest contest({.blocks = kBlocksForOne, .has_store = true, .row_us = 20'000});
  contest.Submit({.rival = 0, .tokens = 300});
  for (int i = 0; i < 100; ++i) contest.Step();
  const auto& second = contest.Submit({.rival = 1, .tokens = 300, .priority = -1});
  for (int i = 0; i < 100; ++i) contest.Step();
  contest.store().Clear();
  const auto& third = contest.Submit({.rival = 2, .priority = -2, .prompt_tokens = 720});
  contest.Finish();
  EXPECT_LT(third.ended_at, second.ended_at);
  EXPECT_EQ(contest.counters().preemptions, 2U);
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Turns, KvComesBackFromAStoreEvenWhereComputingIsFaster) {
  Contest contest({.blocks = kBlocksForOne, .has_store = true, .row_us = 1});
  contest.Submit({.rival = 0, .tokens = 300, .prompt_tokens = 400});
  for (int i = 0; i < 100; ++i) contest.Step();
  contest.Submit({.rival = 1, .priority = -1, .prompt_tokens = 720});
  contest.Finish();
  EXPECT_EQ(contest.counters().preemptions, 1U);
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Turns, AShortRequestPassesALargeOneAndYieldsWhenOnlyItIsInTheWay) {
  for (const bool has_store : {false, true}) {
    Contest contest(
        {.places = 4, .blocks = kBlocksForOne, .has_store = has_store, .row_us = 10'000});
    const auto& running = contest.Submit({.tokens = 100, .prompt_tokens = 100});
    const auto& large = contest.Submit({.prompt_tokens = 700});
    const auto& passer = contest.Submit({.tokens = 700});
    while (running.ended_at == kNever) contest.Step();
    EXPECT_GT(passer.tokens, 90U);
    const auto& late = contest.Submit({.prompt_tokens = 100});
    while (large.ended_at == kNever) contest.Step();
    EXPECT_LT(passer.tokens, 130U);
    EXPECT_EQ(late.tokens, 0U);
    contest.Finish();
    EXPECT_EQ(contest.surplus_rows() == 0, has_store);
  }
}

TEST(Turns, EndlessShortRequestsOfAnyKeyDoNotStarveALargeOne) {
  for (const uint32_t keys : {1, 2, 3}) {
    Contest contest({.places = 8, .blocks = kBlocksForOne, .row_us = 20'000});
    contest.Submit({.rival = keys - 1, .tokens = 100, .prompt_tokens = 100});
    contest.Step();
    const auto& large = contest.Submit({.prompt_tokens = 740});
    for (uint32_t step = 0; large.ended_at == kNever; ++step) {
      ASSERT_LT(step, 1000U) << keys << " keys";
      if (step % 20 == 0) contest.Submit({.tokens = 100, .flex = true});
      if (step % 7 == 0) contest.Submit({.rival = step % keys, .tokens = 30});
      contest.Step();
    }
  }
}

TEST(Turns, ASuspendedSequenceKeepsItsKvAfterItsReturnToo) {
  Contest contest({.places = 3, .blocks = 125, .row_us = 1000});
  contest.Submit({.tokens = 475, .prompt_tokens = 20});
  contest.Submit({.tokens = 475, .prompt_tokens = 24});
  contest.Submit({.tokens = 225, .prompt_tokens = 750});
  for (int i = 0; i < 4; ++i) contest.Step();
  contest.Submit({.rival = 1, .tokens = 475, .prompt_tokens = 462});
  contest.Finish();
  EXPECT_EQ(contest.counters().yields, 1U);
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Turns, AQuietKeyWaitsAtMostTwoSlowSteps) {
  Contest contest({.places = 8, .row_us = 350'000});
  const auto& busy = contest.Submit({.rival = 0, .tokens = 20, .priority = -1, .choices = 8});
  contest.RunUntilToken(busy, 40);
  const auto& quiet = contest.Submit({.rival = 1, .prompt_tokens = 1});
  for (int i = 0; i < 2; ++i) contest.Step();
  EXPECT_EQ(quiet.tokens, 1U);
}

TEST(Turns, QuietKeysStillGetPlacesAfterABetterPriorityHasSuspendedOthers) {
  Contest contest({.places = 8, .row_us = 10'000});
  for (const int32_t priority : {0, -1}) {
    const auto rival = static_cast<uint32_t>(-priority);
    for (int i = 0; i < 8; ++i)
      contest.Submit({.rival = rival, .tokens = 200, .priority = priority});
    contest.RunFor(kSecondUs);
  }
  for (const uint32_t rival : {2, 3, 4}) contest.Submit({.rival = rival, .tokens = 200});
  contest.Finish();
  for (const uint32_t rival : {2, 3, 4})
    EXPECT_LT(contest.rival(rival).longest_wait_us, 5 * kSecondUs) << "key " << rival;
}

// Without a store, no request can give way, so only the order of the queue helps the quiet key.
TEST(Turns, FreedMemoryGoesToAStarvedKeyBeforeTheBacklogOfABetterPriority) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .row_us = 5'000});
  for (uint32_t i = 0; i < 20; ++i) {
    contest.Submit(
        {.rival = 0, .tokens = 20 + i, .priority = -1, .prompt_tokens = 330, .shared_tokens = 32});
  }
  contest.RunFor(5 * kSecondUs);
  contest.Submit({.rival = 1, .prompt_tokens = 300});
  contest.Finish();
  EXPECT_LT(contest.rival(1).longest_wait_us, 8 * kSecondUs);
}

// The second key outranks the quiet client, and the first key's other client outranks the second key.
TEST(Turns, AQuietClientKeepsItsOnlyPlaceWhileAnotherClientOfItsKeyHasSeveral) {
  Contest contest({.places = 4, .row_us = 10'000});
  for (int i = 0; i < 4; ++i) {
    contest.Submit({.rival = 0, .tokens = 500, .priority = -1});
    contest.Submit({.rival = 1, .tokens = 500});
  }
  contest.RunFor(5 * kSecondUs);
  const auto& quiet = contest.Submit({.rival = 0, .tokens = 50, .priority = 1, .client = 1});
  contest.RunFor(7 * kSecondUs);
  EXPECT_EQ(quiet.tokens, 50U);
}

TEST(Turns, AKeyDoesNotLoseAllItsPlacesAtOnceToOneLargeRequest) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .has_store = true, .row_us = 20'000});
  contest.Submit({.rival = 0, .tokens = 150, .prompt_tokens = 200});
  contest.RunUntilToken(contest.Submit({.rival = 0, .tokens = 150, .prompt_tokens = 200}));
  contest.Submit({.rival = 1, .prompt_tokens = 700});
  contest.Finish();
  EXPECT_LT(contest.rival(0).longest_wait_us, kSecondUs);
}

TEST(Turns, APromptThatHasNotBegunGivesUpItsMemoryWithoutAStore) {
  Contest contest({.places = 4, .blocks = kBlocksForOne});
  for (int i = 0; i < 2; ++i) contest.Submit({.rival = 0, .tokens = 20, .prompt_tokens = 350});
  contest.Step();
  contest.Submit({.rival = 1, .prompt_tokens = 100});
  contest.Finish();
  EXPECT_LT(contest.rival(1).longest_wait_us, 5 * kSecondUs);
  EXPECT_EQ(contest.surplus_rows(), 0);
}

TEST(Turns, FurtherChoicesDoNotForkAheadOfAKeyThatWaitsForMemory) {
  Contest contest({.places = 8, .blocks = kBlocksForOne, .row_us = 1000});
  const auto& many = contest.Submit({.rival = 0, .tokens = 60, .choices = 6, .prompt_tokens = 660});
  contest.Step();
  contest.RunUntilToken(contest.Submit({.rival = 1, .prompt_tokens = 400}));
  EXPECT_EQ(many.tokens, 60U);
}

// A save needs several plans. If a step of the third key's prefill lay between each two, the victim
// and the urgent request would wait for all these steps.
TEST(Turns, APrefillDoesNotDrawOutTheSaveOfARequestThatGivesWay) {
  Contest contest({.places = 4, .blocks = 80, .has_store = true});
  const auto& victim = contest.Submit({.rival = 0, .tokens = 200, .prompt_tokens = 390});
  contest.RunUntilToken(victim, 5);
  contest.Submit({.rival = 1, .prompt_tokens = 800, .no_store = true});
  contest.Step();
  const auto& urgent = contest.Submit({.rival = 2, .priority = -1, .prompt_tokens = 100});
  while (victim.stream->waits_for()->load() != WaitReason::kTurn) {
    ASSERT_EQ(urgent.tokens, 0U);
    contest.Step();
  }
  const TimeUs paused_at = contest.now();
  contest.RunUntilToken(urgent);
  const TimeUs prefill_us = urgent.ask.prompt_tokens * Contest::Rules().row_us;
  EXPECT_LT(urgent.first_token_at - paused_at - prefill_us, 5 * kSecondUs);
}

TEST(PromptOrder, PriorityComesBeforeLength) {
  Contest contest({.places = 4, .row_us = 20'000});
  const auto& shorter = contest.Submit({.prompt_tokens = 300});
  const auto& urgent = contest.Submit({.priority = -1, .prompt_tokens = 600});
  contest.Finish();
  EXPECT_LT(urgent.ended_at, shorter.ended_at);
}

TEST(Turns, ManyShortPromptsDoNotHoldUpALongerOneOfAnotherKey) {
  Contest contest({.places = 16, .row_us = 20'000});
  for (int i = 0; i < 15; ++i) contest.Submit({.rival = 0, .prompt_tokens = 400});
  contest.Submit({.rival = 1, .prompt_tokens = 500});
  contest.Finish();
  EXPECT_LT(contest.rival(1).longest_wait_us, 8 * kSecondUs);
}

TEST(StepLength, ProgressMovesEveryFiveSecondsAndHasNoEstimateBeforeAMeasurement) {
  for (const TimeUs row_us : {20'000, 100'000}) {
    Contest contest({.row_us = row_us});
    const auto& request = contest.Submit({.prompt_tokens = 1000});
    contest.Finish();
    EXPECT_LT(contest.longest_step_us(), 5 * kSecondUs);
    // The engine is new, and finds out that its steps have hardly any overhead. So they are as short
    // as they may be: 32 rows, and up to 16 more at the prompt's end.
    EXPECT_GE(contest.longest_step_us(), 32 * row_us);
    EXPECT_LE(contest.longest_step_us(), 48 * row_us);
    EXPECT_NEAR(request.progress.front().left_us.value_or(0), 960 * row_us, 200 * row_us);
  }
  ManualClock clock;
  FakeEngine fresh({.row_us = 1000}, clock);
  GenerateRequest request;
  request.prompt.tokens.resize(100);
  request.want_progress = true;
  request.options.max_new_tokens = 1;
  std::vector<bool> has_estimate;
  std::shared_ptr<TokenStream> stream;
  const auto read = [&] {
    if (const auto progress = stream->Take().progress)
      has_estimate.push_back(progress->left_us.has_value());
  };
  stream = fresh.engine().Submit(std::move(request), read).value().stream;
  fresh.engine().RunOnce();
  EXPECT_EQ(has_estimate, (std::vector{false, true}));
}

// A key without a place gets one soon while another key has several.
class SeveralPlacesJudge {
 public:
  void Look(const Contest& contest, TimeUs step_began_at) {
    const bool has_several = std::ranges::any_of(
        contest.rivals(), [](const auto& rival) { return rival.second.places > 1; });
    if (!has_several) since_ = contest.now();
    for (const auto& [number, rival] : contest.rivals()) {
      if (rival.open_requests == 0) continue;
      ASSERT_LE(step_began_at - std::max(since_, rival.waits_since),
                std::max(5 * kSecondUs, 2 * contest.longest_step_us()))
          << "key " << number;
    }
  }

 private:
  TimeUs since_ = 0;
};

TEST(FairSchedulerProperty, NoKeyWaitsTooLongEveryRequestEndsAndTurnsRecomputeNothing) {
  constexpr uint32_t kSeeds = 60;
  constexpr uint32_t kMaxTokens = 400;
  uint64_t yields = 0;
  uint64_t preemptions_for_turns = 0;
  for (const uint64_t seed : TestSeeds(kSeeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const Contest::Rules rules = {.places = static_cast<uint32_t>(1 + rng.Below(2) * rng.Below(6)),
                                  .blocks = rng.Below(2) == 0 ? kAmpleBlocks : 30,
                                  .has_store = rng.Below(2) == 0,
                                  .by_clients = rng.Below(4) == 0};
    Contest contest(rules);
    std::vector<int32_t> priorities(static_cast<size_t>(rng.Between(2, 4)));
    for (int32_t& priority : priorities) priority = std::array{-1000, -1, 0, 0, 7}[rng.Below(5)];
    SeveralPlacesJudge judge;
    const TimeUs give_up_at = contest.now() + 3000 * kSecondUs;
    for (int left = 6; left > 0 || !contest.is_over();) {
      if (left > 0 && (contest.is_over() || rng.Below(30) == 0)) {
        --left;
        const auto rival = static_cast<uint32_t>(rng.Below(priorities.size()));
        contest.Submit({.rival = rival,
                        .tokens = static_cast<uint32_t>(rng.Between(1, kMaxTokens)),
                        .priority = priorities[rival],
                        .choices = rng.Below(3) == 0 ? static_cast<uint32_t>(rng.Between(2, 4)) : 1,
                        .prompt_tokens = static_cast<uint32_t>(rng.Between(1, 12))});
      }
      const TimeUs before = contest.now();
      contest.Step();
      if (rules.blocks == kAmpleBlocks) judge.Look(contest, before);
      ASSERT_LT(contest.now(), give_up_at) << "requests never end";
      if (HasFailure()) return;
    }
    // Each other key may be due first. Without room or a store, each also finishes a request.
    const bool can_yield = rules.blocks == kAmpleBlocks || rules.has_store;
    const TimeUs each_us = 95 * kSecondUs + (can_yield ? 0 : kMaxTokens * rules.row_us);
    for (const auto& [number, rival] : contest.rivals())
      EXPECT_LE(rival.longest_wait_us, (std::ssize(priorities) - 1) * each_us) << "key " << number;
    // Sequences that grow side by side in too little memory are preempted with or without turns.
    if (rules.blocks == kAmpleBlocks || rules.places == 1) {
      EXPECT_EQ(contest.counters().recomputed_tokens, 0U);
      EXPECT_LE(contest.surplus_rows(), 0);
      preemptions_for_turns += contest.counters().preemptions;
    }
    yields += contest.counters().yields;
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  EXPECT_GT(yields, kSeeds);
  EXPECT_GT(preemptions_for_turns, 3U);
}

}  // namespace
}  // namespace kvasir
