// A user beside other work, with the costs and the KV of a 3B model. The judge is the same request on
// the same server while that is idle.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <vector>

#include "sim/busy_server_for_test.h"

namespace kvasir {
namespace {

// Calls `check` for each seed, with a new server and a function that draws numbers.
template <typename Check>
void ForBusySeeds(const Check& check) {
  for (const uint64_t seed : TestSeeds(20)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(Mix64(seed));
    // Every third server has a speed goal, which is low enough to refuse none of these requests.
    BusyServer server(MachineFor3B(/*has_amx=*/seed % 2 == 0), seed, /*believed_speed=*/1,
                      {.min_speed = seed % 3 == 0 ? 0.01 : 0});
    check(server, [&rng](int64_t low, int64_t high) {
      return static_cast<uint32_t>(rng.Between(low, high));
    });
    if (testing::Test::HasFailure()) return;
  }
}

TEST(BusyProperty, NoPrefillPrecedesTheFirstTokenOfAHitFromMemoryOrDisk) {
  ForBusySeeds([](BusyServer& server, const auto& draw) {
    const BusyServer::Ask hit = {.history_tokens = 16 * draw(125, 500)};
    server.Time(hit);
    server.RunFor(kBusySecondUs);
    const double from_memory_us = server.Time(hit).first_token_us;
    const double from_disk_us = server.TimeFromDisk(hit).first_token_us;
    server.TakeLongestStepUs();
    server.AddClients(1,
                      {.new_tokens = draw(4000, 8000), .key = draw(0, 1), .flex = draw(0, 1) == 0});
    server.RunFor(draw(1, 9) * kBusySecondUs);
    EXPECT_LE(server.Time(hit).first_token_us, 1.05 * from_memory_us);
    server.RunFor(kBusySecondUs);
    const BusyServer::Times loaded = server.TimeFromDisk(hit);
    EXPECT_EQ(loaded.summary.stored_tokens.disk, hit.history_tokens);
    EXPECT_LE(loaded.first_token_us, 1.1 * from_disk_us);
    EXPECT_LE(server.TakeLongestStepUs(), 2.75 * kBusySecondUs);
  });
}

// If short steps have slower kernels, their low speed must not keep the steps short.
TEST(BusyServerTest, PrefillReturnsToTheWideKernelsAfterASlowPhase) {
  constexpr uint32_t kTokens = 2000;
  constexpr uint32_t kFastRows = 9;
  for (const double wide_us : {10e3, 40e3, 150e3, 400e3}) {
    for (const uint32_t stream_count : {0, 1}) {
      EngineCosts costs;
      costs.steps = {{1, 4 * wide_us},
                     {kFastRows - 1, 2.3 * wide_us * (kFastRows - 1)},
                     {kFastRows, wide_us * kFastRows},
                     {512, wide_us * 512}};
      BusyServer server(costs, 1, /*believed_speed=*/0.1);
      // A job's stream gives way, so the prompt has no reason for short steps.
      server.AddClients(stream_count, {.answer_tokens = 4000, .flex = true});
      EXPECT_LT(server.Time({.new_tokens = kTokens}).first_token_us, 1.3 * wide_us * kTokens)
          << wide_us << " " << stream_count;
    }
  }
}

TEST(BusyProperty, StreamsHardlySlowALoad) {
  ForBusySeeds([](BusyServer& server, const auto& draw) {
    const BusyServer::Ask hit = {.history_tokens = 16 * draw(125, 500)};
    server.Time(hit);
    server.RunFor(kBusySecondUs);
    const double loading_us = static_cast<double>(server.TimeFromDisk(hit).summary.queue_us);
    server.AddClients(draw(1, 8), {.answer_tokens = 1000});
    server.RunFor(draw(5, 9) * kBusySecondUs);
    server.TakeLongestStepUs();
    server.RunFor(1);
    const double wait_us = server.TakeLongestStepUs() / 2;  // For the running step.
    const double from_memory_us = wait_us + server.Time(hit).first_token_us;
    EXPECT_LE(wait_us + server.TimeFromDisk(hit).first_token_us, 1.5 * from_memory_us + loading_us);
  });
}

TEST(BusyProperty, AJobOfAnyKeyAddsLittleToAChatsPrefillAndLeavesItAThirdOfItsDecodeSpeed) {
  ForBusySeeds([](BusyServer& server, const auto& draw) {
    const BusyServer::Ask chat = {.new_tokens = draw(300, 2000), .answer_tokens = 24};
    const BusyServer::Times idle = server.Time(chat);
    server.AddClients(draw(1, 40), {.new_tokens = draw(1, 25) * draw(1, 40),
                                    .answer_tokens = draw(1, 15) * draw(1, 15),
                                    .key = draw(0, 1),
                                    .flex = true});
    server.RunFor(draw(1, 30) * kBusySecondUs);
    const BusyServer::Times busy = server.Time(chat);
    EXPECT_LE(busy.first_token_us, 1.25 * idle.first_token_us);
    EXPECT_LE(busy.decode_us, 3 * idle.decode_us);
  });
}

TEST(BusyProperty, AFlowOfShortPromptsLeavesALongerOneItsShare) {
  ForBusySeeds([](BusyServer& server, const auto& draw) {
    const BusyServer::Ask chat = {.new_tokens = draw(400, 1000)};
    const double idle_us = server.Time(chat).first_token_us;
    server.AddClients(4, {.new_tokens = 70, .answer_tokens = draw(1, 16), .key = draw(0, 1)});
    server.RunFor(draw(1, 30) * kBusySecondUs);
    EXPECT_LE(server.Time(chat).first_token_us, 4 * idle_us);
  });
}

// The median TTFT over that of the idle server, for five times of arrival.
template <typename AddWork>
double SlowdownOf(const BusyServer::Ask& ask, bool has_amx, const AddWork& add_work) {
  std::vector<double> ratios;
  for (const int seconds : {3, 8, 13, 19, 27}) {
    BusyServer server(MachineFor3B(has_amx), /*seed=*/1);
    server.Time(ask);
    const double idle_us = server.Time(ask).first_token_us;
    add_work(server);
    server.RunFor(seconds * kBusySecondUs);
    ratios.push_back(server.Time(ask).first_token_us / idle_us);
  }
  std::ranges::sort(ratios);
  return ratios[2];
}

TEST(ThreeParties, APromptHasItsShareBesideShortOnesAndAnOlderLongOne) {
  for (const bool has_amx : {false, true}) {
    for (const uint32_t answer_tokens : {1, 8}) {
      for (const uint32_t key : {0, 1}) {
        const auto work = [&](BusyServer& server) {
          server.AddClients(1, {.new_tokens = 8000, .key = 2 * key});
          server.AddClients(4, {.new_tokens = 70, .answer_tokens = answer_tokens, .key = key});
        };
        EXPECT_LE(SlowdownOf({.new_tokens = 400}, has_amx, work), 4)
            << has_amx << answer_tokens << key;
      }
    }
  }
}

TEST(ThreeParties, AHitOrAnUrgentPromptPassesTheLongPromptsOfFourKeys) {
  const auto work = [](BusyServer& server) {
    for (const uint32_t key : {1, 2, 3, 4}) server.AddClients(1, {.new_tokens = 8000, .key = key});
  };
  for (const bool has_amx : {false, true}) {
    EXPECT_LE(SlowdownOf({.history_tokens = 2000}, has_amx, work), 1.5);
    EXPECT_LE(SlowdownOf({.new_tokens = 400, .priority = -1}, has_amx, work), 1.5);
  }
}

TEST(ThreeParties, StreamsKeepTheirPaceBesideTwoPrompts) {
  for (const auto& [first, second] : {std::pair{8000U, 400U}, {1000, 900}}) {
    BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
    server.AddClients(4, {.answer_tokens = 4000});
    server.RunFor(10 * kBusySecondUs);
    server.AddClients(1, {.new_tokens = first});
    server.RunFor(3 * kBusySecondUs);
    server.TakeLongestStepUs();
    server.Time({.new_tokens = second});
    EXPECT_LE(server.TakeLongestStepUs(), 0.5 * kBusySecondUs) << first;
  }
}

TEST(ThreeParties, ForcedTokensDoNotStallAnAnswerBesideAPrefill) {
  for (const uint32_t other_answers : {0, 2}) {
    BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
    const Grammar::Shared grammar = *Grammar::FromRegex("([ab]{2}x)*");
    server.AddClients(other_answers, {.answer_tokens = 4000, .grammar = grammar});
    server.RunFor(3 * kBusySecondUs);
    const BusyServer::Ask ask = {.answer_tokens = 60, .grammar = grammar};
    const double alone_us = server.Time(ask).decode_us;
    server.AddClients(1, {.new_tokens = 8000});
    server.RunFor(3 * kBusySecondUs);
    EXPECT_LE(server.Time(ask).decode_us, 2 * alone_us);
    EXPECT_GE(server.snapshot().scheduler.forced_tokens, 38);
  }
}

TEST(ThreeParties, NoNumberOfRequestsStarvesAnotherKeysPrompt) {
  for (const uint32_t count : {4, 100}) {
    for (const int32_t priority : {0, -1}) {
      const auto work = [&](BusyServer& server) {
        for (const uint32_t tokens : {70, 300, 900})
          server.AddClients(count, {.new_tokens = tokens, .key = 1, .priority = priority});
      };
      EXPECT_LE(SlowdownOf({.new_tokens = 1000}, /*has_amx=*/false, work), priority == 0 ? 4 : 16)
          << count;
    }
  }
}

TEST(Busy, AStoreIsUsedAtOnceAfterAStallAndAMinuteAfterASlowSpell) {
  for (const int slow_loads : {1, 4}) {
    BusyServer server(MachineFor3B(/*has_amx=*/true), /*seed=*/1);
    const BusyServer::Ask hit = {.history_tokens = 608};
    const auto loaded = [&] {
      server.RunFor(kBusySecondUs);
      server.disk().served_until = 0;
      return server.TimeFromDisk(hit).summary.stored_tokens.disk;
    };
    server.Time(hit);
    ASSERT_EQ(loaded(), 608);
    server.disk().bytes_per_us = 0.5;
    for (int i = 0; i < slow_loads; ++i) EXPECT_LT(loaded(), 608);
    server.disk().bytes_per_us = 2000;
    if (slow_loads > 1) server.RunFor(60 * kBusySecondUs);
    for (int i = 0; i < 3; ++i) EXPECT_EQ(loaded(), 608) << slow_loads;
  }
}

TEST(Busy, BesideEndlessChatsAJobGetsAboutATenth) {
  for (const uint32_t chat_count : {4, 40}) {
    for (const uint32_t key : {0, 1}) {
      BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
      server.AddClients(chat_count, {.new_tokens = 200, .answer_tokens = 10});
      server.AddClients(16, {.new_tokens = 60, .answer_tokens = 10, .key = key, .flex = true});
      server.RunFor(2000 * kBusySecondUs);
      // It also gets the arithmetic that the chats' streams leave idle.
      EXPECT_NEAR(server.tokens(true) / (server.tokens(true) + server.tokens(false)), 0.1, 0.04)
          << chat_count << " chats, key " << key;
    }
  }
}

TEST(Busy, NeitherAFlowOfHitsNorASlowOrSilentStoreStopsAPrefillOrAStream) {
  for (const auto& [bytes_per_us, latency_us] :
       {std::pair{2000, 300}, {40, 300}, {2000, 900'000'000}}) {
    for (const BusyServer::Ask& other :
         {BusyServer::Ask{.new_tokens = 4000}, {.answer_tokens = 4000}}) {
      BusyServer server(MachineFor3B(/*has_amx=*/false), /*seed=*/1);
      const BusyServer::Ask hit = {.history_tokens = 4000};
      server.Time(hit);
      server.AddClients(1, other);
      const auto computed = [&server] {
        return static_cast<double>(server.snapshot().scheduler.computed_tokens);
      };
      double tokens = computed(), began_at = server.now_us();
      server.RunFor(20 * kBusySecondUs);
      const double alone = (computed() - tokens) / (server.now_us() - began_at);
      server.disk().bytes_per_us = bytes_per_us;
      server.disk().latency_us = latency_us;
      tokens = computed();
      began_at = server.now_us();
      while (server.now_us() < began_at + 60 * kBusySecondUs) {
        const RequestSummary summary = server.TimeFromDisk(hit).summary;
        tokens += summary.prompt_tokens - summary.cached_tokens;
      }
      EXPECT_GE((computed() - tokens) / (server.now_us() - began_at), alone / 8)
          << bytes_per_us << " MB/s after " << latency_us << " us, beside " << other.new_tokens;
    }
  }
}

// After many steps of a full batch, the engine knows as little about a step of one row as a new one.
TEST(Busy, ALonePrefillMeasuresItsOverheadAfterABusyPhase) {
  EngineCosts costs = MachineFor3B(/*has_amx=*/false);
  costs.us_per_pair = costs.us_per_read_token = 0;
  BusyServer server(costs, /*seed=*/1);
  std::vector<std::shared_ptr<TokenStream>> streams(16);
  for (std::shared_ptr<TokenStream>& stream : streams) {
    GenerateRequest request;
    request.prompt.tokens.assign(1, TokenId{2});
    request.options.max_new_tokens = 2000;
    request.options.ignore_eos = true;
    stream = server.engine().Submit(std::move(request), nullptr).value().stream;
  }
  while (!streams.back()->Take().end.has_value()) server.RunFor(1);
  server.TakeLongestStepUs();
  server.Time({.new_tokens = 1024});
  EXPECT_LE(server.TakeLongestStepUs(), costs.RowsUs(64 + 16));
}

TEST(Busy, ALonePrefillKeepsItsThroughputInShorterSteps) {
  for (const bool has_amx : {false, true}) {
    EngineCosts costs = MachineFor3B(has_amx);
    costs.us_per_pair = costs.us_per_read_token = 0;
    const double longest_rows = has_amx ? 512 : 106;
    BusyServer server(costs, /*seed=*/1);
    EXPECT_LE(0.97 * server.Time({.new_tokens = 4096}).first_token_us,
              4096 / longest_rows * costs.RowsUs(longest_rows));
  }
}

}  // namespace
}  // namespace kvasir
