// The flex requests of a job beside chats. A row is one such request.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <vector>

#include "engine/scheduler/contest_for_test.h"

namespace kvasir {
namespace {

TEST(Flex, ARowAndNoChatIsSuspendedForAChatOfAnyBetterOrEqualPriority) {
  for (const int32_t priority : {0, -10}) {
    Contest contest({.places = 2, .row_us = 1000});
    const auto& row = contest.Submit({.tokens = 200, .flex = true});
    contest.Submit({.tokens = 200});
    for (int i = 0; i < 50; ++i) contest.Step();
    const auto& chat = contest.Submit({.tokens = 5, .priority = priority});
    contest.Step();
    EXPECT_EQ(chat.tokens, 1U);
    EXPECT_EQ(row.stream->waits_for()->load(), WaitReason::kTurn);
    contest.Finish();
    EXPECT_EQ(contest.counters().preemptions, 0U);
  }
}

TEST(Flex, ARowYieldsItsMemoryThroughAStoreOrElseLosesItsKvOnce) {
  for (const bool has_store : {false, true}) {
    Contest contest({.places = 4, .blocks = kBlocksForOne, .has_store = has_store, .row_us = 1000});
    const auto& row = contest.Submit({.tokens = 600, .prompt_tokens = 100, .flex = true});
    for (uint32_t round = 0; round < 2; ++round) {
      while (row.tokens < 100 + 200 * round) contest.Step();
      const uint32_t before = row.tokens;
      const auto& chat = contest.Submit({.prompt_tokens = 700});
      while (chat.ended_at == kNever) contest.Step();
      EXPECT_EQ(row.tokens < before + 20, has_store || round == 0);
    }
    contest.Finish();
    EXPECT_EQ(contest.counters().lossy_yields, has_store ? 0U : 1U);
    EXPECT_EQ(contest.surplus_rows() == 0, has_store);
  }
}

TEST(Flex, EarlierRowsDoNotGrowIntoTheMemoryOfAChat) {
  Contest contest({.places = 8, .blocks = kBlocksForOne, .row_us = 1000});
  for (int i = 0; i < 6; ++i) contest.Submit({.tokens = 300, .prompt_tokens = 30, .flex = true});
  for (int i = 0; i < 60; ++i) contest.Step();
  const auto& chat = contest.Submit({.tokens = 200, .prompt_tokens = 200});
  for (int i = 0; i < 220; ++i) contest.Step();
  EXPECT_EQ(chat.tokens, 200U);
  contest.Finish();
}

TEST(Flex, BesideEndlessChatsEveryRowEndsWithAboutATenthOfTheTokens) {
  for (const uint32_t places : {1, 4}) {
    for (const uint32_t blocks : {kAmpleBlocks, 20U}) {
      for (const bool has_store : {false, true}) {
        SCOPED_TRACE(fmt::format("{} places, {} blocks, store: {}", places, blocks, has_store));
        Contest contest(
            {.places = places, .blocks = blocks, .has_store = has_store, .row_us = 1000});
        std::vector<const Contest::Request*> rows(6);
        for (auto& row : rows)
          row = &contest.Submit({.tokens = 50, .prompt_tokens = 100, .flex = true});
        const auto open_rows = [&rows] {
          return std::ranges::count(rows, kNever, &Contest::Request::ended_at);
        };
        while (open_rows() > 0) {
          while (contest.rival(0).open_requests < open_rows() + 6)
            contest.Submit({.tokens = 10, .priority = has_store ? 0 : -1000, .prompt_tokens = 240});
          contest.Step();
          ASSERT_LT(contest.counters().computed_tokens, 20U * 6 * 150);
        }
        EXPECT_GT(contest.counters().computed_tokens, 7U * 6 * 150);
        EXPECT_LE(contest.counters().lossy_yields, rows.size());
      }
    }
  }
}

TEST(Flex, RowsDoNotStartOnlyToPreemptEachOther) {
  Contest contest({.places = 8, .blocks = kBlocksForOne, .row_us = 1000});
  for (int i = 0; i < 6; ++i) contest.Submit({.tokens = 100, .prompt_tokens = 100, .flex = true});
  contest.Finish();
  EXPECT_EQ(contest.surplus_rows(), 0);
}

// The chat could be preempted at once, while the row must first ask the store and save its KV.
TEST(Flex, ARowAndNoChatGivesUpItsMemoryForAnUrgentChat) {
  Contest contest({.places = 4, .blocks = kBlocksForOne, .has_store = true, .row_us = 1000});
  contest.RunUntilToken(contest.Submit({.tokens = 100, .prompt_tokens = 300, .flex = true}));
  const auto& chat = contest.Submit({.tokens = 100, .prompt_tokens = 200});
  contest.RunUntilToken(chat);
  contest.Submit({.tokens = 50, .priority = -1, .prompt_tokens = 350});
  contest.Finish();
  EXPECT_EQ(chat.summary.preemptions, 0U);
}

TEST(Flex, ChatsGrowIntoTheMemoryOfASuspendedRowBeforeTheyPreemptEachOther) {
  Contest contest({.places = 2, .blocks = kBlocksForOne, .row_us = 1000});
  const Contest::Ask row = {.tokens = 600, .prompt_tokens = 70, .flex = true};
  contest.Submit(row);
  contest.RunUntilToken(contest.Submit(row));
  const auto& first = contest.Submit({.tokens = 325});
  const auto& second = contest.Submit({.tokens = 325});
  contest.Finish();
  EXPECT_EQ(first.summary.preemptions + second.summary.preemptions, 0U);
}

// With one place, the row is suspended before a chat grows into its memory. With two, it runs.
TEST(Flex, ChatsThatGrowTakeTheKvOfARowOnlyOnce) {
  for (const uint32_t places : {1, 2}) {
    Contest contest({.places = places, .blocks = kBlocksForOne, .row_us = 1000});
    const auto& row = contest.Submit({.tokens = 200, .prompt_tokens = 400, .flex = true});
    for (int round = 0; round < 3; ++round) {
      contest.RunUntilToken(row, std::min(row.tokens + 1, row.ask.tokens));
      const auto& chat = contest.Submit({.tokens = 600, .length_given = false});
      contest.RunUntilToken(chat, chat.ask.tokens);
    }
    contest.Finish();
    EXPECT_EQ(row.summary.preemptions, 1U) << places << " places";
  }
}

TEST(Flex, ARowRunsAtFullSpeedWhileAChatAwaitsItsPrefix) {
  Contest contest({.places = 4, .row_us = 1000});
  const auto& stream = contest.Submit({.tokens = 1000});
  contest.RunUntilToken(stream);
  contest.Submit({.prompt_tokens = 250, .flex = true, .shared_tokens = 240});
  contest.Step();
  const TimeUs asked_at = contest.now();
  const auto& chat = contest.Submit({.prompt_tokens = 250, .shared_tokens = 240});
  contest.RunUntilToken(chat);
  EXPECT_LT(chat.first_token_at - asked_at, 2 * 250 * 1000);
}

TEST(Flex, TheJobsOfTwoKeysShareTheTimeThatAChatLeaves) {
  Contest contest({.places = 4, .row_us = 1000});
  const auto& chat = contest.Submit({.rival = 0, .tokens = 900});
  for (const uint32_t rival : {1, 2}) contest.Submit({.rival = rival, .tokens = 500, .flex = true});
  contest.RunUntilToken(chat, chat.ask.tokens);
  EXPECT_GT(contest.rival(1).tokens, 10U);
  EXPECT_NEAR(contest.rival(2).tokens, contest.rival(1).tokens, 5);
}

}  // namespace
}  // namespace kvasir
