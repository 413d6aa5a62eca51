// How the time of the steps is divided between prompts, streams, loads and jobs, on simulated machines.
#include <gtest/gtest.h>

#include <algorithm>

#include "sim/busy_server_for_test.h"

namespace kvasir {
namespace {

// Pacing would make the long prefill three times as slow, for the sake of one stream.
TEST(Pacing, StopsForRequestsThatWaitInTheQueue) {
  BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1, /*believed_speed=*/1,
                    {.max_batch = 2});
  const double idle_us = server.Time({.new_tokens = 2000}).first_token_us;
  server.AddClients(1, {.answer_tokens = 8000});
  server.RunFor(kBusySecondUs);
  server.AddClients(1, {.new_tokens = 2000});
  server.RunFor(kBusySecondUs);
  EXPECT_LE(server.Time({}).first_token_us / idle_us, 1.2);
}

TEST(Pacing, ServesNoStreamOfAJobAndNoneThatItsKeyHasRankedLower) {
  for (const bool is_job : {false, true}) {
    BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
    const BusyServer::Ask prompt = {.new_tokens = 2000, .flex = is_job};
    const double idle_us = server.Time(prompt).first_token_us;
    server.AddClients(2, {.answer_tokens = 8000, .flex = is_job, .priority = is_job ? 0 : 1});
    server.RunFor(3 * kBusySecondUs);
    EXPECT_LE(server.Time(prompt).first_token_us / idle_us, 1.2) << is_job;
  }
}

TEST(Steps, RepayReadingTheWeightsOnAMachineThatNeedsSecondsForAToken) {
  EngineCosts costs;
  costs.steps = {{1, 3e6}, {512, 28e6}};
  BusyServer server(costs, /*seed=*/1);
  EXPECT_LE(server.Time({.new_tokens = 2048}).first_token_us / (4 * costs.RowsUs(512)), 1.5);
}

// Pauses may take only a third of the time, which is too little for this load.
TEST(Steps, StayShortWhileASlowStoreSendsKv) {
  BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
  const BusyServer::Ask hit = {.history_tokens = 8000};
  server.Time(hit);
  server.RunFor(kBusySecondUs);
  server.disk().bytes_per_us = 30;
  const double idle_us = server.TimeFromDisk(hit).first_token_us;
  server.AddClients(1, {.new_tokens = 8000});
  server.RunFor(9 * kBusySecondUs);
  EXPECT_LE(server.TimeFromDisk(hit).first_token_us / idle_us, 1.3);
}

TEST(PromptsThatAreBehind, DelayAShortOneNoMoreIfTheyAreMany) {
  const auto longest_wait_us = [](uint32_t long_prompt_count) {
    BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
    server.AddClients(long_prompt_count, {.new_tokens = 1000});
    server.AddClients(4, {.new_tokens = 70});
    server.RunFor(100 * kBusySecondUs);
    double longest_us = 0;
    for (int i = 0; i < 60; ++i) {
      longest_us = std::max(longest_us, server.Time({.new_tokens = 70}).first_token_us);
    }
    return longest_us;
  };
  EXPECT_LE(longest_wait_us(6) / longest_wait_us(2), 1.3);
}

// The job runs first, so the engine has not yet measured a step of these three streams alone.
TEST(AJobBesideStreams, UsesTheArithmeticThatTheyLeaveIdle) {
  BusyServer server(MachineFor3B(/*has_amx=*/true), /*seed=*/1);
  server.AddClients(8, {.new_tokens = 200, .flex = true});
  server.RunFor(200 * kBusySecondUs);
  const double alone = server.tokens(/*flex=*/true);
  server.AddClients(3, {.answer_tokens = 8000});
  server.RunFor(200 * kBusySecondUs);
  EXPECT_GE((server.tokens(/*flex=*/true) - alone) / alone, 0.25);
}

TEST(AJobBesideStreams, StallsNoneWithTheCreditFromItsPrefill) {
  for (const uint32_t prompt_tokens : {100, 400, 1000, 2000}) {
    const EngineCosts costs = MachineFor3B(/*has_amx=*/false);
    BusyServer server(costs, /*seed=*/1);
    server.AddClients(8, {.new_tokens = 1000, .flex = true});
    server.RunFor(5 * kBusySecondUs);
    server.AddClients(1, {.new_tokens = prompt_tokens, .answer_tokens = 8000});
    const auto generated = [&server] { return server.snapshot().scheduler.generated_tokens; };
    for (const uint64_t before = generated(); generated() == before;) server.RunFor(1);
    server.TakeLongestStepUs();
    server.RunFor(10 * kBusySecondUs);
    EXPECT_LE(server.TakeLongestStepUs() / costs.RowsUs(1), 2) << prompt_tokens;
  }
}

}  // namespace
}  // namespace kvasir
