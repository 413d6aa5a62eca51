// A user beside other work, on simulated machines with the costs and the KV of a 3B model. Only the steps
// and the store move the clock. The judge is the same request on the same server while that is idle.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <memory>
#include <string>
#include <vector>

#include "base/rng.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "engine/stores/store_loader.h"
#include "kernels/simd/isa.h"
#include "sim/sim_runner.h"
#include "sim/sim_store.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

// Two cores without VNNI, and two with AMX.
EngineCosts MachineFor3B(bool has_amx) {
  EngineCosts costs;
  costs.steps = {{1, 130e3}, {4, 190e3}, {16, 580e3}, {512, 16.5e6}};
  if (has_amx) costs.steps = {{1, 120e3}, {16, 190e3}, {64, 420e3}, {512, 2.9e6}};
  costs.us_per_pair = has_amx ? 1 : 3;
  costs.us_per_read_token = 5;
  return costs;
}

class BusyServer {
 public:
  struct Ask {
    uint32_t new_tokens = 10;
    uint32_t answer_tokens = 1;
    uint32_t history_tokens = 0;  // All requests with so many have the same ones.
    uint32_t key = 0;
    bool flex = false;
  };
  struct Times {
    double first_token_us = 0;
    double decode_us = 0;
    RequestSummary summary;
  };

  // At first, the engine believes in this share of its real speed.
  BusyServer(const EngineCosts& costs, uint64_t seed, double believed_speed = 1) : rng_(seed) {
    KvCache::Options cache;
    KvGroup& group = cache.layout.groups.emplace_back();
    group.layers = {0};
    group.head_dim = 128;
    group.kv_heads = 144;  // 72 KiB for each token.
    Engine::Options options;
    const SchedulerOptions& limits = options.scheduler;
    cache.max_sequences = 2 * limits.max_batch + StoreLoader::kMaxLoading;
    cache.max_sequence_tokens = 16'384;
    cache.block_counts = {8192};
    kv_ = KvCache::Create(cache).value();
    runner_ = std::make_unique<SimRunner>(
        costs, kv_->layout(),
        StepLimits{limits.max_batch_tokens, limits.max_batch, limits.max_logits_rows}, clock_);
    disk_.max_bytes = uint64_t{1} << 40;
    disk_.bytes_per_us = 2000;
    disk_.latency_us = 300;
    const uint64_t block_bytes = kv_->layout().block_bytes();
    store_ = std::make_unique<SimStore>(BlockStore::Kind::kDisk, block_bytes, disk_, clock_);
    options.stores = {store_.get()};
    const size_t piece_bytes = BlockCodec::kHeaderBytes + block_bytes;
    options.buffers = BlockBuffers::Create(piece_bytes, 200 * piece_bytes).value();
    options.cost = costs.ForScheduler();
    options.cost.initial_macs_per_us *= believed_speed;
    engine_ = std::make_unique<Engine>(options, *runner_, *kv_, *tokenizer_, clock_);
    Time({.new_tokens = 100, .answer_tokens = 8});  // It learns its speed.
  }

  // Each of them sends its next request as soon as it has its answer.
  void AddClients(uint32_t count, const Ask& ask) { clients_.insert(clients_.end(), count, {ask}); }
  void RunFor(TimeUs us) {
    for (const TimeUs end = clock_.Now() + us; clock_.Now() < end;) Turn();
  }
  // The request arrives between two steps.
  Times Time(const Ask& ask) {
    const std::shared_ptr<TokenStream> stream = Submit(ask);
    const TimeUs asked_at = clock_.Now();
    for (TimeUs first_at = kNever;;) {
      Turn();
      const TokenStream::Batch batch = stream->Take();
      if (!batch.events.empty()) first_at = std::min(first_at, clock_.Now());
      if (!batch.end.has_value()) continue;
      return {static_cast<double>(first_at - asked_at),
              static_cast<double>(clock_.Now() - first_at), *batch.end};
    }
  }
  Times TimeFromDisk(const Ask& ask) {
    kv_->listing().Clear(RootOf(ask), {}, UINT32_MAX);
    return Time(ask);
  }

  SimNode& disk() { return disk_; }
  double now_us() const { return static_cast<double>(clock_.Now()); }
  double TakeLongestStepUs() { return static_cast<double>(std::exchange(longest_step_us_, 0)); }
  EngineSnapshot snapshot() const { return engine_->snapshot(); }
  // Those of the clients' finished requests.
  double tokens(bool flex) const { return tokens_[flex ? 1 : 0]; }

 private:
  struct Client {
    Ask ask;
    std::shared_ptr<TokenStream> stream = nullptr;
  };

  static BlockHash RootOf(const Ask& ask) {
    return DigestOfText(std::to_string(ask.history_tokens));
  }

  std::shared_ptr<TokenStream> Submit(const Ask& ask) {
    GenerateRequest request;
    request.prompt.tokens.assign(ask.history_tokens, TokenId{1});
    for (uint32_t i = 0; i < ask.new_tokens; ++i)
      request.prompt.tokens.push_back(
          TokenId{static_cast<int32_t>(rng_.Between(2, SimRunner::kVocab - 1))});
    // So that no new token is cached by chance.
    request.prompt.tokens[ask.history_tokens] =
        TokenId{static_cast<int32_t>(2 + submitted_++ % (SimRunner::kVocab - 2))};
    request.root = RootOf(ask);
    request.tenant = ask.key;
    request.flex = ask.flex;
    request.options.max_new_tokens = ask.answer_tokens;
    request.options.ignore_eos = true;
    return engine_->Submit(std::move(request), nullptr).value().stream;
  }

  void Turn() {
    for (Client& client : clients_) {
      if (client.stream != nullptr && !client.stream->Take().end.has_value()) continue;
      if (client.stream != nullptr)
        tokens_[client.ask.flex ? 1 : 0] += client.ask.new_tokens + client.ask.answer_tokens;
      client.stream = Submit(client.ask);
    }
    const TimeUs before = clock_.Now();
    if (engine_->RunOnce()) {
      longest_step_us_ = std::max(longest_step_us_, clock_.Now() - before);
    } else {
      clock_.AdvanceTo(std::clamp(engine_->NextWakeUp(), before + 2'000, before + 100'000));
    }
  }

  Rng rng_;
  SimClock clock_;
  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  std::unique_ptr<KvCache> kv_;
  std::unique_ptr<SimRunner> runner_;
  SimNode disk_;
  std::unique_ptr<SimStore> store_;
  std::unique_ptr<Engine> engine_;
  std::vector<Client> clients_;
  std::array<double, 2> tokens_{};
  TimeUs longest_step_us_ = 0;
  uint32_t submitted_ = 0;
};

constexpr TimeUs kBusySecondUs = 1'000'000;

// Calls `check` for each seed, with a new server and a function that draws numbers.
template <typename Check>
void ForBusySeeds(const Check& check) {
  for (const uint64_t seed : TestSeeds(20)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(Mix64(seed));
    BusyServer server(MachineFor3B(/*has_amx=*/seed % 2 == 0), seed);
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

// Short steps use the narrow kernels, whose low speed must not keep the steps short.
TEST(BusyServerTest, PrefillReturnsToTheWideKernelsAfterASlowPhase) {
  constexpr uint32_t kTokens = 2000;
  for (const double wide_us : {10e3, 40e3, 150e3, 400e3}) {
    for (const uint32_t stream_count : {0, 1}) {
      EngineCosts costs;
      costs.steps = {{1, 4 * wide_us},
                     {kMinWideRows - 1, 2.3 * wide_us * (kMinWideRows - 1)},
                     {kMinWideRows, wide_us * kMinWideRows},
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
