// The default plan of steps beside fixed chunks, on simulated machines with the costs of real models.
#include <fmt/format.h>
#include <fmt/ranges.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <string>
#include <vector>

#include "base/rng.h"
#include "sim/simulation.h"

namespace kvasir {
namespace {

struct SizedModel {
  const char* name;
  StepCost::Options assumed;  // As LoadedModel gives them: nothing about the machine is known.
  std::vector<EngineCosts::Point> steps;
  double us_per_pair;
  double us_per_read_token;
};

// The steps follow measurements on two Zen 4 cores: SmolLM2 in Q8_0, and Llama 8B in Q4_0. The times of
// attention are estimates from the models' shapes.
std::vector<SizedModel> SizedModels() {
  return {
      {"135M", {1.06e8, 1.4e5}, {{1, 6300}, {8, 11e3}, {32, 26e3}, {512, 345e3}}, 0.3, 0.7},
      {"1_7B",
       {1.61e9, 3.9e5},
       {{1, 64e3},
        {4, 74e3},
        {8, 89e3},
        {12, 100e3},
        {16, 130e3},
        {32, 209e3},
        {64, 370e3},
        {512, 2800e3}},
       0.9,
       6.5},
      {"8B",
       {6.98e9, 1.05e6},
       {{1, 180e3}, {4, 220e3}, {8, 310e3}, {32, 910e3}, {64, 1600e3}, {512, 12.5e6}},
       2.4,
       4.4},
  };
}

struct Load {
  std::string name;
  std::vector<TraceEntry> trace;
  uint32_t client_count = 0;

  void Add(double start_s, uint64_t prompt_tokens, uint64_t answer_tokens) {
    TraceEntry& entry = trace.emplace_back();
    entry.start_s = start_s;
    entry.input_tokens = static_cast<uint32_t>(prompt_tokens);
    entry.output_tokens = static_cast<uint32_t>(answer_tokens);
    for (uint64_t i = 0; i * SimOptions().trace_block_tokens < prompt_tokens; ++i) {
      entry.blocks.push_back(trace.size() * 100 + i);
    }
  }
};

constexpr uint32_t kAnswerTokens = 48;

// The first request has a step to itself, as on a real server.
Load BurstOf(const std::vector<uint32_t>& prompts, uint32_t answer_tokens = kAnswerTokens) {
  Load load{fmt::format("answers of {} to a burst of {}", answer_tokens, fmt::join(prompts, " ")),
            {}};
  for (const uint32_t tokens : prompts)
    load.Add(load.trace.empty() ? 0 : 1e-3, tokens, answer_tokens);
  return load;
}

// Each client sends its next request when it has an answer. With `spread` 1, lengths vary by half.
Load ClientsOf(uint32_t count, uint32_t tokens, uint32_t spread) {
  Load load{fmt::format("{} clients, prompts of {}, spread {}", count, tokens, spread), {}, count};
  Rng rng(1);
  const auto about = [&](uint32_t mean) {
    return mean - spread * mean / 2 + rng.Below(spread * mean + 1);
  };
  for (uint32_t i = 0; i < 32 + 6 * count; ++i) {
    const uint64_t prompt_tokens = about(tokens);
    load.Add(0, prompt_tokens, about(kAnswerTokens));
  }
  return load;
}

// Requests come at random times, and need the share `busy` of the arithmetic.
Load ArrivalsOf(uint32_t tokens, double busy, double row_s) {
  Load load{fmt::format("arrivals, prompts of {}, {} busy", tokens, busy), {}};
  Rng rng(2);
  double start_s = 0;
  for (int i = 0; i < 40; ++i) {
    load.Add(start_s, tokens / 2 + rng.Below(tokens), kAnswerTokens);
    const double uniform = static_cast<double>(1 + rng.Below(1000)) / 1000;
    start_s -= std::log(uniform) * (tokens + kAnswerTokens) * row_s / busy;
  }
  return load;
}

double MedianOf(std::vector<double> values) {
  std::sort(values.begin(), values.end());
  return (values[(values.size() - 1) / 2] + values[values.size() / 2]) / 2;
}

class DefaultPlan : public testing::TestWithParam<SizedModel> {
 protected:
  static EngineCosts Costs() {
    EngineCosts costs;
    costs.steps = GetParam().steps;
    costs.us_per_pair = GetParam().us_per_pair;
    costs.us_per_read_token = GetParam().us_per_read_token;
    costs.kv_bytes_per_token = 1024;
    return costs;
  }

  // Each run has a new engine, which has measured nothing.
  static SimResult Serve(const Load& load, const SchedulerOptions& scheduler = {}) {
    SimOptions options;
    options.costs = Costs();
    options.assumed_costs = GetParam().assumed;
    options.kv_tokens = 1 << 20;
    options.scheduler = scheduler;
    options.client_count = load.client_count;
    return Simulate(load.trace, options).value();
  }

  static void ExpectNearTheBestChunk(const Load& load) {
    SimResult best;
    uint32_t best_chunk = 0;
    for (const uint32_t chunk : {16, 32, 64, 128, 256, 512}) {
      SimResult fixed = Serve(load, {.prefill_chunk = chunk});
      if (best_chunk != 0 && fixed.seconds >= best.seconds) continue;
      best = std::move(fixed);
      best_chunk = chunk;
    }
    const SimResult ours = Serve(load);
    SCOPED_TRACE(fmt::format("{}; the best chunk is {}", load.name, best_chunk));
    EXPECT_GE(best.seconds / ours.seconds, 0.95);
    EXPECT_LE(MedianOf(ours.first_token_ms) / MedianOf(best.first_token_ms), 1.25);
  }

  // Streams begin, and a prompt comes after ten of their steps.
  static Load StreamsAndPrompt(uint32_t stream_count, uint32_t prompt_tokens) {
    Load load;
    for (uint32_t i = 0; i < stream_count; ++i) load.Add(0, 4, prompt_tokens / 2);
    load.Add(10e-6 * Costs().RowsUs(stream_count), prompt_tokens, 1);
    return load;
  }
  static double LongestGapUs(const SimResult& result) {
    return 1e3 * *std::max_element(result.gap_ms.begin(), result.gap_ms.end());
  }
};

TEST_P(DefaultPlan, BurstsAreNearTheBestChunk) {
  for (const uint32_t count : {2, 4, 8, 32}) {
    for (const uint32_t tokens : {40, 200, 600}) {
      for (const uint32_t answer_tokens : {1u, 8u, kAnswerTokens}) {
        ExpectNearTheBestChunk(BurstOf(std::vector<uint32_t>(count, tokens), answer_tokens));
      }
    }
  }
  ExpectNearTheBestChunk(BurstOf({30, 80, 1000, 20, 60, 150, 40, 50}));
}

// This chunk is within 3 % of the best throughput, so on a real machine it is often the best one.
TEST_P(DefaultPlan, TheFirstBurstBeginsNoLaterThanWithAChunkOf64) {
  const Load load = BurstOf(std::vector<uint32_t>(8, 40));
  EXPECT_LE(MedianOf(Serve(load).first_token_ms),
            MedianOf(Serve(load, {.prefill_chunk = 64}).first_token_ms));
}

TEST_P(DefaultPlan, ClientsThatWaitForTheirAnswersAreNearTheBestChunk) {
  for (const uint32_t count : {2, 4, 8, 16}) {
    for (const uint32_t tokens : {40, 200, 600}) {
      for (const uint32_t spread : {0, 1}) ExpectNearTheBestChunk(ClientsOf(count, tokens, spread));
    }
  }
}

TEST_P(DefaultPlan, RandomArrivalsAreNearTheBestChunk) {
  for (const uint32_t tokens : {40, 200, 1000}) {
    for (const double busy : {0.4, 0.8}) {
      ExpectNearTheBestChunk(ArrivalsOf(tokens, busy, Costs().RowsUs(512) / 512 * 1e-6));
    }
  }
}

TEST_P(DefaultPlan, StreamsKeepTheirPaceBesideOneLongPrompt) {
  for (const uint32_t stream_count : {1, 4}) {
    for (const uint32_t tokens : {300, 5000}) {
      const Load load = StreamsAndPrompt(stream_count, tokens);
      const SimResult ours = Serve(load);
      EXPECT_EQ(ours.gap_ms, Serve(load, {.always_keep_pace = true}).gap_ms);
      // The streams are slowest at their end. A predicted time may be a tenth off.
      const double alone_us =
          Costs().RowsUs(stream_count) + stream_count * tokens / 2.0 * Costs().us_per_read_token;
      EXPECT_LE(LongestGapUs(ours), 1.1 * kMaxStretch * alone_us) << stream_count << " " << tokens;
    }
  }
}

// The other clients always have shorter prompts waiting.
TEST_P(DefaultPlan, ShortPromptsDoNotHoldUpALongOneForEver) {
  Load load{"", {}, 16};
  load.Add(0, 1000, 1);
  for (int i = 0; i < 600; ++i) load.Add(0, 300, 1);
  const SimResult result = Serve(load);
  EXPECT_LT(result.first_token_ms[0], 1e3 * result.seconds / 10);
  EXPECT_GT(result.first_token_ms[0], result.first_token_ms[1]);
}

TEST_P(DefaultPlan, AGivenTargetHoldsForShortPromptsToo) {
  const Load load = StreamsAndPrompt(1, 200);
  const double limit_us = 1.1 * kMaxStretch * Costs().RowsUs(1);
  EXPECT_LE(LongestGapUs(Serve(load, {.always_keep_pace = true})), limit_us);
  EXPECT_GT(LongestGapUs(Serve(load)), limit_us);
}

INSTANTIATE_TEST_SUITE_P(Sizes, DefaultPlan, testing::ValuesIn(SizedModels()),
                         [](const auto& each) { return std::string(each.param.name); });

}  // namespace
}  // namespace kvasir
