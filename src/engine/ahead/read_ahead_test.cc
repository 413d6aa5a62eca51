// Reading ahead, progress and waiting for the stores, in an engine whose clock only its steps and the
// test move.
#include "engine/ahead/read_ahead.h"

#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "engine/fake_engine_for_test.h"
#include "engine/stores/save_waits.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

class IdleEngine : public ::testing::Test {
 protected:
  static constexpr TimeUs kRowUs = 1000;

  void Start(FakeEngine::Options options = {}) {
    options.row_us = kRowUs;
    fake_ = std::make_unique<FakeEngine>(options, clock_);
  }
  Engine& engine() { return fake_->engine(); }
  ReadAheadCounters ahead() { return engine().snapshot().scheduler.ahead; }

  void Turn() {
    if (!engine().RunOnce()) clock_.Advance(10'000);
  }
  void Pause(TimeUs us = 2'000'000) {
    for (const TimeUs end = clock_.Now() + us; clock_.Now() < end;) Turn();
  }

  static GenerateRequest RequestFor(const std::string& prompt) {
    GenerateRequest request;
    request.prompt.tokens = FakeEngine::Tokens(prompt);
    request.options.max_new_tokens = 4;
    return request;
  }
  // Runs a request to its end, and checks its answer.
  RequestSummary Run(GenerateRequest request, const std::string& prompt) {
    generation_ = engine().NoteGeneration(request.root);
    const Engine::Submitted submitted = engine().Submit(std::move(request), nullptr).value();
    asked_block_ = submitted.last_block;
    std::string text;
    while (true) {
      Turn();
      const TokenStream::Batch batch = submitted.stream->Take();
      if (batch.progress.has_value()) progress_.push_back(*batch.progress);
      for (const TokenEvent& event : batch.events) text += event.text;
      if (!batch.end.has_value()) continue;
      EXPECT_EQ(text, fake_->Continuation(prompt, 4));
      return *batch.end;
    }
  }
  RequestSummary Ask(const std::string& prompt) { return Run(RequestFor(prompt), prompt); }
  void Predict(const std::string& prompt, uint64_t client = 0) {
    GenerateRequest request = RequestFor(prompt);
    request.generation = generation_;
    ASSERT_TRUE(engine().Predict({request, client, asked_block_}));
  }
  static std::string Times(size_t count, char letter) { return std::string(count, letter); }

  ManualClock clock_;
  FaultyStore store_{FakeEngine::Layout(), /*seed=*/1};
  std::unique_ptr<FakeEngine> fake_;
  ClearGeneration generation_;
  std::optional<BlockHash> asked_block_;
  std::vector<PromptProgress> progress_;
};

TEST_F(IdleEngine, APredictionIsReadAheadAndIsNoLoad) {
  Start();
  Ask(Times(40, 'a') + Times(100, 't'));
  const EngineSnapshot before = engine().snapshot();
  const std::string next = Times(40, 'a') + Times(200, 'b');
  Predict(next);
  while (ahead().tokens < 200) {
    Turn();
    const SchedulerCounters now = engine().snapshot().scheduler;
    ASSERT_EQ(now.running + now.waiting + now.pending_us, 0);
  }
  const EngineSnapshot after = engine().snapshot();
  EXPECT_EQ(after.scheduler.submitted, before.scheduler.submitted);
  EXPECT_EQ(after.scheduler.finished, before.scheduler.finished);
  EXPECT_EQ(after.scheduler.prompt_tokens, before.scheduler.prompt_tokens);
  EXPECT_EQ(after.kv.queries, before.kv.queries);
  EXPECT_EQ(Ask(next + "question").cached_tokens, 240u);
  EXPECT_EQ(ahead().used_tokens, 200u);
}

TEST_F(IdleEngine, ARequestWaitsForOneShortStepAndTheRestIsReadLater) {
  Start();
  Ask(Times(100, 'a'));
  Predict(Times(900, 'b'));
  while (ahead().tokens == 0) Turn();
  const uint64_t begun = ahead().tokens;
  EXPECT_LE(begun * kRowUs, 60'000u);
  EXPECT_EQ(Ask(Times(100, 'c')).queue_us, 0);
  EXPECT_EQ(ahead().tokens, begun);
  Pause();
  EXPECT_EQ(ahead().tokens, 900u);
}

TEST_F(IdleEngine, AClearCancelsItEvenBeforeItIsPredicted) {
  Start();
  const auto clear = [this] {
    ASSERT_TRUE(
        engine()
            .Ask([this](const StatusOr<KvCache*>& cache, TimeUs now) {
              engine().StopTransfers({}, now);
              return !(*cache)->listing().Clear(BlockHash(), {}, UINT32_MAX).next.has_value();
            })
            .ok());
    Pause();
  };
  Ask(Times(100, 'a'));
  Predict(Times(900, 'b'));
  while (ahead().tokens == 0) Turn();
  const uint64_t begun = ahead().tokens;
  clear();
  Predict(Times(900, 'c'));
  Pause();
  EXPECT_EQ(ahead().tokens, begun);
  EXPECT_EQ(engine().snapshot().kv_usage.reserved, 0u);
  Ask(Times(100, 'a'));
  Predict(Times(100, 'd'));
  Pause();
  EXPECT_EQ(ahead().tokens, begun + 100);
}

TEST_F(IdleEngine, AClientThatKeepsMissingIsGivenUpUntilItWouldHaveHit) {
  Start({.block_count = 1024});
  for (char letter = 'a'; letter < 'i'; ++letter) {
    Ask(Times(100, 'z') + letter);
    Predict(Times(64, letter));
    Pause();
  }
  EXPECT_EQ(ahead().tokens, 4u * 64);
  EXPECT_EQ(ahead().client_misses, 4u);
  Predict(Times(64, 'x'), /*client=*/1);
  Pause();
  EXPECT_EQ(ahead().tokens, 5u * 64);
  Ask(Times(64, 'h') + "question");
  Predict(Times(64, 'y'));
  Pause();
  EXPECT_EQ(ahead().tokens, 6u * 64);
}

TEST_F(IdleEngine, WithoutStoresItEvictsOnlyTheTurnThatItReplaces) {
  Start({.block_count = 40});
  const std::string other = Times(300, 'o'), question = Times(32, 'q');
  Ask(other);
  Ask(question + Times(280, 't'));
  Predict(question + Times(200, 'n'));
  Pause();
  EXPECT_EQ(ahead().tokens, 200u);
  asked_block_.reset();
  Predict(Times(400, 'm'));
  Pause();
  EXPECT_EQ(ahead().no_room, 1u);
  EXPECT_EQ(engine().snapshot().kv.evictions[0], 0u);
  EXPECT_EQ(Ask(other + "x").cached_tokens, 300u);
}

TEST_F(IdleEngine, ProgressGrowsToTheWholePromptAndPredictsTheRest) {
  Start({.scheduler = {.max_batch_tokens = 100, .prefill_chunk = 100}});
  Ask(Times(48, 'a'));
  const std::string prompt = Times(48, 'a') + Times(300, 'b');
  GenerateRequest request = RequestFor(prompt);
  request.want_progress = true;
  Run(std::move(request), prompt);
  ASSERT_EQ(progress_.size(), 3u);
  for (uint32_t i = 0; i < 3; ++i) {
    EXPECT_EQ(progress_[i].cached_tokens, 48u);
    EXPECT_EQ(progress_[i].read_tokens, 148 + 100 * i);
    EXPECT_EQ(progress_[i].elapsed_us, 100 * kRowUs * (i + 1));
    EXPECT_NEAR(progress_[i].left_us.value_or(kNever), 100 * kRowUs * (2 - i), 20 * kRowUs);
  }
}

TEST_F(IdleEngine, ARequestEndsWhenTheStoreHasItOrAfterALimit) {
  store_.set_faults(false);
  Start({.stores = {&store_}});
  const auto save = [this](char letter) {
    const std::string prompt = Times(160, letter);
    GenerateRequest request = RequestFor(prompt);
    request.ends_when_saved = true;
    Run(std::move(request), prompt);
  };
  save('a');
  const uint64_t blocks = store_.blocks();
  Pause();
  EXPECT_GE(blocks, 10u);
  EXPECT_EQ(store_.blocks(), blocks);
  store_.set_dead(true);
  const TimeUs start = clock_.Now();
  save('b');
  EXPECT_GT(clock_.Now() - start, 2'000'000);
  EXPECT_LT(clock_.Now() - start, SaveWaits::kMaxWaitUs + 1'000'000);
}

}  // namespace
}  // namespace kvasir
