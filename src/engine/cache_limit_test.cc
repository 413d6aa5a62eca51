// An engine whose groups share a budget, on a machine whose free memory the test sets. The store answers
// at the next plan and only the test moves the clock, so all counts repeat exactly.
#include "engine/cache_limit.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "base/manual_clock_for_test.h"
#include "base/rng.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "engine/stores/store_loader.h"
#include "model/testing/fake_runner.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

class SharedBudgetEngine : public ::testing::Test {
 protected:
  static constexpr uint64_t kBudget = 2 << 20, kReserve = 1 << 20;

  // Kills the server, if there is one, and starts another with the same store.
  void Start(size_t state_bytes = 0) {
    engine_.reset();
    FakeModelRunner::Options sizes;
    sizes.vocab_size = kLettersVocab;
    sizes.context_length = 16384;
    sizes.window = 128;
    sizes.limits = {512, 4, 4};
    sizes.block_count = sizes.state_count = kBudget / 1024;
    sizes.state_bytes = state_bytes;
    runner_ = std::make_unique<FakeModelRunner>(sizes);
    const KvLayout& layout = runner_->kv_layout();
    const SharedCounts counts = SharedCountsIn(layout, kBudget, 4);
    cache_ = *KvCache::Create({.layout = layout,
                               .block_counts = counts.blocks,
                               .max_sequences = 4 + StoreLoader::kMaxLoading,
                               .max_sequence_tokens = sizes.context_length,
                               .states = counts.states,
                               .shared_bytes = kBudget});
    if (store_ == nullptr) store_ = std::make_unique<FaultyStore>(layout, /*seed=*/1);
    store_->set_faults(false);
    Engine::Options options;
    options.scheduler = {.max_batch = 4, .max_logits_rows = 4, .store_wait_us = 1'000'000};
    options.cost = {/*linear_macs=*/100, /*attention_macs=*/0, /*initial_macs_per_us=*/1};
    options.cost.knows_rate = true;
    options.stores = {store_.get()};
    const size_t piece = BlockCodec(layout, std::nullopt).largest_sealed_bytes();
    options.buffers = *BlockBuffers::Create(piece, 1024 * piece);
    options.available_bytes = [this] {
      return left_by_others_ - std::min(left_by_others_, resident());
    };
    options.reserve_bytes = kReserve;
    engine_ = std::make_unique<Engine>(options, *runner_, *cache_, *tokenizer_, clock_);
  }

  static std::vector<TokenId> Text(uint64_t seed, uint32_t count,
                                   std::vector<TokenId> before = {}) {
    Rng rng(seed);
    while (count-- > 0) before.push_back(TokenId{static_cast<int32_t>(rng.Below(26))});
    return before;
  }
  Engine::Submitted Submit(const std::vector<TokenId>& tokens, uint32_t answer_tokens = 1,
                           const PromptPlaces& places = {}) {
    GenerateRequest request;
    request.prompt.tokens = tokens;
    request.prompt.places = places;
    request.options.max_new_tokens = answer_tokens;
    request.options.ignore_eos = true;
    request.options.sampling.temperature = 0;
    return *engine_->Submit(std::move(request), nullptr);
  }
  void Turns(int count, TimeUs each_us = 0) {
    for (; count > 0; --count) {
      engine_->RunOnce();
      clock_.Advance(each_us);
    }
  }
  // Lets a request end, and checks all its tokens.
  RequestSummary Finish(const Engine::Submitted& submitted, std::vector<TokenId> tokens) {
    Turns(80);
    const TokenStream::Batch batch = submitted.stream->Take();
    for (const TokenEvent& event : batch.events) {
      const std::vector<float> logits = runner_->Logits(tokens);
      EXPECT_EQ(Index(event.token),
                std::max_element(logits.begin(), logits.end()) - logits.begin());
      tokens.push_back(event.token);
    }
    EXPECT_TRUE(batch.end.has_value());
    return batch.end.value_or(RequestSummary());
  }
  RequestSummary Ask(const std::vector<TokenId>& tokens, const PromptPlaces& places = {}) {
    return Finish(Submit(tokens, 1, places), tokens);
  }
  uint64_t resident() const { return cache_->budget().resident_bytes(); }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  ManualClock clock_;
  uint64_t left_by_others_ = UINT64_MAX;
  std::unique_ptr<FaultyStore> store_;
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<Engine> engine_;
};

TEST_F(SharedBudgetEngine, AShortMachineGetsAllButPinsAndRunningRequestsAndTheCacheGrowsAgain) {
  Start(/*state_bytes=*/64 << 10);
  const Engine::Submitted pinned = Submit(Text(0, 1000));
  Finish(pinned, Text(0, 1000));
  const KvPin pin =
      cache_->pins().Pin(BlockHash(), pinned.last_block.value_or(BlockHash()), {kNever});
  ASSERT_GT(pin.tokens, 960u);
  // The states of the second turns are withheld from the store.
  for (const uint32_t tokens : {1000, 1100}) {
    for (uint64_t chat = 1; chat < 5; ++chat) Ask(Text(chat, tokens));
  }
  EXPECT_GT(resident(), kBudget / 2);
  const Engine::Submitted running = Submit(Text(5, 1000), /*answer_tokens=*/70);
  Turns(8);

  left_by_others_ = 0;
  Turns(40, /*each_us=*/50'000);
  const KvUsage usage = engine_->snapshot().kv_usage;
  EXPECT_EQ(usage.limit, kBudget / 8);
  EXPECT_LT(usage.resident, kBudget / 7);
  const RequestSummary answer = Finish(running, Text(5, 1000));
  EXPECT_EQ(answer.generated_tokens, 70u);
  EXPECT_EQ(answer.preemptions, 0u);
  const RequestSummary after_pin = Ask(Text(0, 1010));
  EXPECT_EQ(after_pin.cached_tokens - after_pin.stored_tokens.all(), pin.tokens);

  left_by_others_ = kReserve + kBudget / 2;
  Turns(2, /*each_us=*/1'000'000);
  EXPECT_EQ(engine_->snapshot().kv_usage.limit, kBudget / 2);
  left_by_others_ = UINT64_MAX;
  Turns(2, /*each_us=*/1'000'000);
  for (uint64_t chat = 1; chat < 5; ++chat)
    EXPECT_GE(Ask(Text(chat, 1200)).stored_tokens.disk, 1072u);
  EXPECT_GT(resident(), kBudget / 2);
}

TEST(CacheLimit, AStoreThatHangsDelaysShrinkingOnlyForSeconds) {
  CacheLimit limit(/*budget_bytes=*/8000, /*reserve_bytes=*/500);
  const CacheLimit::Reading reading = {
      .available_bytes = 100, .resident_bytes = 4000, .used_bytes = 3900, .saving = true};
  EXPECT_EQ(limit.Follow(reading, 0), 3900u);
  EXPECT_EQ(limit.Follow(reading, 2'900'000), 3900u);
  EXPECT_EQ(limit.Follow(reading, 3'000'000), 3600u);
}

TEST_F(SharedBudgetEngine, StoresGetWindowsAtLikelyEndsAndAtADistance) {
  Start();
  Ask(Text(1, 12'000), {.system_tokens = 2500});
  EXPECT_LT(store_->blocks(), 750u + 750 / 4);
  const auto reused_after_a_kill = [&](uint32_t shared, uint64_t rest) {
    Start();
    return Ask(Text(rest, 1200, Text(1, shared))).cached_tokens;
  };
  EXPECT_EQ(reused_after_a_kill(12'000, 2), 12'000u);
  EXPECT_EQ(reused_after_a_kill(11'200, 2), 11'200u);
  EXPECT_EQ(reused_after_a_kill(2500, 2), 2496u);
  // An edit costs at most the distance, and leaves a window for the next one.
  EXPECT_EQ(reused_after_a_kill(5600, 2), 5120u);
  EXPECT_EQ(reused_after_a_kill(5600, 3), 5600u);
}

TEST_F(SharedBudgetEngine, ACancelledPrefillGoesOnAfterARestart) {
  Start();
  const RequestId id = Submit(Text(1, 4000)).id;
  while (cache_->counters().committed_tokens < 1536) Turns(1);
  engine_->Cancel(id);
  Turns(10);
  Start();
  EXPECT_EQ(Ask(Text(1, 4000)).cached_tokens, 1536u);
}

}  // namespace
}  // namespace kvasir
