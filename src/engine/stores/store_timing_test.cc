// Loading or computing: an engine with the default settings before stores of all speeds. Only the
// steps and the test move the clock, so the times below are the same on every machine.
#include <gtest/gtest.h>

#include <algorithm>
#include <list>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "engine/fake_engine_for_test.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

// A store at the end of a cable, which carries one block at a time.
class DistantStore final : public BlockStore {
 public:
  DistantStore(Kind kind, const Clock& clock)
      : store_(FakeEngine::Layout(), /*seed=*/1, kind), clock_(clock) {
    store_.set_faults(false);
  }

  Kind kind() const override { return store_.kind(); }
  void Find(StoreFind find) override {
    if (silent) return;
    if (find.ticket != 0) questions.push_back(find);
    store_.Find(std::move(find));
    Send(clock_.Now() + latency_us);
  }
  void Load(StoreLoad load) override {
    if (sticks) return stuck.push_back(std::move(load));
    const TimeUs begins = std::max(clock_.Now() + latency_us, free_at_);
    const TimeUs ends = begins + block_us * std::ssize(load.blocks);
    const TimeUs deadline = load.deadline;
    free_at_ = std::min(ends, deadline);
    if (damaged.has_value()) {
      const StoreLoad::Block& block = load.blocks.at(*std::exchange(damaged, std::nullopt));
      store_.Erase(block.name, block.group);
      silent = falls_silent;
    }
    store_.Load(std::move(load));
    uint32_t& loaded = Send(free_at_).loaded.at(0).loaded;
    while (loaded > 0 && begins + block_us * loaded > deadline) --loaded;
  }
  bool AwaitsSlowMember() const override { return names_slow_member; }
  void Offer(StoreOffer offer) override { store_.Offer(std::move(offer)); }
  void Poll(StoreReplies* replies) override {
    for (auto& [at, each] : under_way_) {
      if (at <= clock_.Now()) each.MoveTo(replies);
    }
    under_way_.remove_if([this](const auto& each) { return each.first <= clock_.Now(); });
  }
  void DropRoot(const BlockHash&) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

  FaultyStore& contents() { return store_; }

  std::vector<StoreFind> questions;
  TimeUs latency_us = 0;
  TimeUs block_us = 0;
  bool silent = false;
  std::optional<size_t> damaged;  // The next load finds this one of its blocks damaged.
  bool falls_silent = false;      // After that load.
  bool sticks = false;            // New loads never return.
  std::vector<StoreLoad> stuck;
  bool names_slow_member = false;

 private:
  StoreReplies& Send(TimeUs arrives_at) {
    StoreReplies& replies = under_way_.emplace_back(arrives_at, StoreReplies()).second;
    store_.Poll(&replies);
    replies.Stamp(arrives_at);
    return replies;
  }

  FaultyStore store_;
  const Clock& clock_;
  TimeUs free_at_ = 0;
  std::list<std::pair<TimeUs, StoreReplies>> under_way_;
};

class StoreTiming : public ::testing::Test {
 protected:
  static constexpr TimeUs kMs = 1000;
  // Each prompt has 10 blocks and one more token. With the 2 blocks of its window, 12 are loaded.
  static constexpr uint32_t kStoredTokens = 160;
  static constexpr TimeUs kRowUs = 2 * kMs;
  static constexpr TimeUs kComputeUs = kStoredTokens * kRowUs;
  static constexpr TimeUs kSlackUs = kComputeUs / 10;  // Predictions are not exact.

  // Another server has computed all prompts, and both stores have them.
  StoreTiming() {
    Start({&disk_, &remote_});
    for (int i = 0; i < 26; ++i) Ask();
    Pass(100 * kMs);
  }

  void Start(std::vector<BlockStore*> stores, TimeUs row_us = kRowUs) {
    server_ = std::make_unique<FakeEngine>(
        FakeEngine::Options{.stores = std::move(stores), .row_us = row_us}, clock_);
    next_letter_ = 'a';
  }

  void Turn() {
    if (!server_->engine().RunOnce()) clock_.Advance(kMs);
  }
  void Pass(TimeUs us) {
    for (const TimeUs end = clock_.Now() + us; clock_.Now() < end;) Turn();
  }

  // Runs a prompt that this server has not seen, and checks its answer.
  RequestSummary Ask(uint32_t tokens = kStoredTokens + 1) {
    const std::string prompt(tokens, next_letter_++);
    GenerateRequest request;
    request.prompt.tokens = FakeEngine::Tokens(prompt);
    request.options.max_new_tokens = 1;
    const auto stream = server_->engine().Submit(std::move(request), nullptr).value().stream;
    std::string text;
    for (int turn = 0; turn < 100'000; ++turn) {
      Turn();
      const TokenStream::Batch batch = stream->Take();
      for (const TokenEvent& event : batch.events) text += event.text;
      if (!batch.end.has_value()) continue;
      EXPECT_EQ(text, server_->Continuation(prompt, 1));
      return *batch.end;
    }
    ADD_FAILURE() << "the request does not end";
    return {};
  }

  std::shared_ptr<TokenStream> Prewarm(char letter) {
    GenerateRequest request;
    request.prompt.tokens = FakeEngine::Tokens(std::string(kStoredTokens + 1, letter));
    request.output = Output::kCache;
    return server_->engine().Submit(std::move(request), nullptr).value().stream;
  }

  // The remote store has only the prompt 'a', and its answer that says so is on its way.
  void LeaveAQuestionOpen() {
    remote_.contents().Clear();
    Start({&remote_});
    Ask();
    Pass(100 * kMs);
    remote_.latency_us = 500 * kMs;
    next_letter_ = 'a';
    Ask();
    Pass(10 * kMs);
    remote_.questions.clear();
  }

  // Why the remote store was not used for all of the prompt.
  static std::string_view Why(const RequestSummary& summary) {
    const StoreSkip skip = summary.store_skips[static_cast<size_t>(BlockStore::Kind::kRemote)];
    return kStoreSkipNames[static_cast<size_t>(skip)];
  }

  ManualClock clock_;
  DistantStore disk_{BlockStore::Kind::kDisk, clock_};
  DistantStore remote_{BlockStore::Kind::kRemote, clock_};
  std::unique_ptr<FakeEngine> server_;
  char next_letter_ = 'a';
};

TEST_F(StoreTiming, WhatArrivesFasterThanItIsComputedIsLoaded) {
  remote_.latency_us = 20 * kMs;
  remote_.block_us = 15 * kMs;
  Start({&remote_});
  for (int i = 0; i < 10; ++i) {
    const RequestSummary summary = Ask();
    EXPECT_EQ(summary.stored_tokens.remote, kStoredTokens) << i << Why(summary);
    EXPECT_LT(summary.queue_us + summary.prefill_us, kComputeUs);
  }
}

TEST_F(StoreTiming, AStoreIsNotBlamedForTheTimeThatItsRepliesWaitForAStep) {
  remote_.block_us = kMs;
  std::vector<double> us_per_byte;
  for (const TimeUs step_us : {kMs, 400 * kMs}) {
    FakeEngine::Options options = {.stores = {&remote_}, .row_us = kRowUs, .buffer_count = 8};
    options.scheduler.store_wait_us = 10'000 * kMs;
    server_ = std::make_unique<FakeEngine>(options, clock_);
    const auto stream = Prewarm('a');
    while (!stream->Take().end.has_value()) {
      server_->engine().RunOnce();
      clock_.Advance(step_us);
    }
    const EngineSnapshot snapshot = server_->engine().snapshot();
    EXPECT_EQ(snapshot.scheduler.stored_tokens.remote, kStoredTokens);
    us_per_byte.push_back(snapshot.store_speeds[0].us_per_byte);
  }
  EXPECT_NEAR(us_per_byte[1] / us_per_byte[0], 1, 0.3);
}

TEST_F(StoreTiming, LoadsThatWaitForASlowNodeKeepNoOtherPromptFromLoading) {
  FakeEngine::Options options = {.stores = {&remote_}, .row_us = kRowUs};
  options.scheduler.store_wait_us = 10'000 * kMs;
  server_ = std::make_unique<FakeEngine>(options, clock_);
  remote_.sticks = true;
  std::vector<std::shared_ptr<TokenStream>> streams;
  for (next_letter_ = 'a'; streams.size() < 8; ++next_letter_) {
    GenerateRequest request;
    request.prompt.tokens = FakeEngine::Tokens(std::string(kStoredTokens + 1, next_letter_));
    request.options.max_new_tokens = 1;
    streams.push_back(server_->engine().Submit(std::move(request), nullptr).value().stream);
  }
  Pass(100 * kMs);
  EXPECT_EQ(remote_.stuck.size(), StoreLoader::kMaxLoading);
  remote_.names_slow_member = true;
  Pass(100 * kMs);
  remote_.sticks = false;
  const RequestSummary summary = Ask();
  EXPECT_EQ(summary.stored_tokens.remote, kStoredTokens);
  EXPECT_LT(summary.queue_us + summary.prefill_us, kSlackUs);
  Pass(30'000 * kMs);
  for (const auto& stream : streams) EXPECT_TRUE(stream->Take().end.has_value());
}

TEST_F(StoreTiming, AFasterMachineBehindTheSameCableComputes) {
  remote_.block_us = 15 * kMs;
  Start({&remote_}, kRowUs / 20);
  next_letter_ = 'z';
  Ask(kStoredTokens + 100);  // The store lacks its end, so the machine learns its own speed.
  next_letter_ = 'a';
  Ask();
  const RequestSummary summary = Ask();
  EXPECT_EQ(summary.stored_tokens.remote, 0u);
  EXPECT_EQ(Why(summary), "computing_is_faster");
}

TEST_F(StoreTiming, ASlowCableIsLeftAloneAndLaterTriedAgain) {
  remote_.block_us = 200 * kMs;
  Start({&remote_});
  const RequestSummary first = Ask();
  EXPECT_EQ(Why(first), "load_late");
  EXPECT_LT(first.queue_us, kComputeUs + kSlackUs);
  for (int i = 0; i < 3; ++i) {
    const RequestSummary summary = Ask();
    EXPECT_EQ(summary.stored_tokens.remote, 0u);
    EXPECT_EQ(Why(summary), "computing_is_faster");
    EXPECT_LT(summary.queue_us, kSlackUs);
  }
  remote_.block_us = kMs;
  for (int i = 0; i < 20; ++i) Ask();
  EXPECT_EQ(Ask().stored_tokens.remote, kStoredTokens);
}

TEST_F(StoreTiming, ASilentStoreIsAwaitedAsLongAsComputingTakesAndThenInGrowingPauses) {
  remote_.silent = true;
  Start({&remote_});
  for (const TimeUs pause_us : {1000 * kMs, 2000 * kMs, 4000 * kMs}) {
    const RequestSummary asked = Ask();
    EXPECT_EQ(Why(asked), "no_answer");
    EXPECT_GT(asked.queue_us, kComputeUs - kSlackUs);
    EXPECT_LT(asked.queue_us, kComputeUs + kSlackUs);
    Pass(pause_us - asked.prefill_us - kSlackUs);
    const RequestSummary spared = Ask();  // The pause ends while this prompt is computed.
    EXPECT_EQ(Why(spared), "no_answer");
    EXPECT_EQ(spared.queue_us, 0);
  }
  remote_.silent = false;
  EXPECT_EQ(Ask().stored_tokens.remote, kStoredTokens);
}

TEST_F(StoreTiming, AStoreThatAnswersLaterThanComputingEndsIsNotAwaitedAgain) {
  remote_.latency_us = 10 * kComputeUs;
  Start({&remote_});
  EXPECT_EQ(Why(Ask()), "no_answer");
  Pass(remote_.latency_us);
  const RequestSummary summary = Ask();
  EXPECT_EQ(Why(summary), "computing_is_faster");
  EXPECT_EQ(summary.queue_us, 0);
}

TEST_F(StoreTiming, NoReasonAfterTheHoleHidesADamagedBlock) {
  remote_.latency_us = 10 * kMs;
  char letter = 'a';
  for (const bool falls_silent : {false, true}) {
    for (size_t block = 0; block < 12; ++block) {
      remote_.silent = false;
      Start({&remote_});
      next_letter_ = letter++;
      remote_.damaged = block;
      remote_.falls_silent = falls_silent;
      const RequestSummary summary = Ask();
      EXPECT_LT(summary.stored_tokens.remote, kStoredTokens);
      EXPECT_EQ(Why(summary), "load_failed") << block << " " << falls_silent;
    }
  }
}

TEST_F(StoreTiming, ASilentStoreDoesNotHoldUpOneThatHasThePrompt) {
  remote_.silent = true;
  Start({&disk_, &remote_});
  const RequestSummary summary = Ask();
  EXPECT_EQ(summary.stored_tokens.disk, kStoredTokens);
  EXPECT_LT(summary.queue_us, kSlackUs);
}

TEST_F(StoreTiming, TheFasterOfTwoStoresIsFoundOut) {
  disk_.block_us = 20 * kMs;
  remote_.block_us = kMs;
  Start({&disk_, &remote_});
  EXPECT_EQ(Ask().stored_tokens.disk, kStoredTokens);
  for (int i = 0; i < 5; ++i) EXPECT_EQ(Ask().stored_tokens.remote, kStoredTokens) << i;
}

TEST_F(StoreTiming, ANewProcessWaitsForItsDiskWhateverItsEstimateSays) {
  disk_.latency_us = 5 * kComputeUs;
  disk_.block_us = kComputeUs;
  Start({&disk_}, 100 * kRowUs);
  for (int i = 0; i < 2; ++i) EXPECT_EQ(Ask().stored_tokens.disk, kStoredTokens) << i;
}

TEST_F(StoreTiming, AMeasuredSpeedEndsTheGraceOfTheDisk) {
  Start({&disk_});
  next_letter_ = 'z';
  Ask(kStoredTokens + 100);
  next_letter_ = 'a';
  disk_.latency_us = 10 * kComputeUs;
  EXPECT_LT(Ask().queue_us, 2 * kComputeUs);
}

TEST_F(StoreTiming, AHungDiskIsAwaitedOnlyOnceEvenIfNothingIsMeasured) {
  disk_.silent = true;
  Start({&disk_});
  EXPECT_NEAR(Ask(20).queue_us, 20'000 * kMs, kComputeUs);
  Pass(2000 * kMs);
  EXPECT_LT(Ask(20).queue_us, kComputeUs);
}

TEST_F(StoreTiming, PrewarmingTrustsNoAnswerFromBeforeAnotherServersClear) {
  LeaveAQuestionOpen();
  const uint64_t saved_count = remote_.contents().blocks();
  ASSERT_GT(saved_count, 0);
  remote_.contents().Clear();
  const TimeUs cleared_at = clock_.Now();
  const auto stream = Prewarm('a');
  Pass(2 * remote_.latency_us);
  EXPECT_TRUE(stream->Take().end.has_value());
  EXPECT_EQ(remote_.contents().blocks(), saved_count);
  for (const StoreFind& find : remote_.questions) EXPECT_GE(find.fresh_since, cleared_at);
}

TEST_F(StoreTiming, SteadyPrewarmingDoesNotPostponeASaveForever) {
  LeaveAQuestionOpen();
  remote_.contents().Clear();
  std::vector<std::shared_ptr<TokenStream>> streams;
  while (streams.size() < 6) {
    streams.push_back(Prewarm('a'));
    Pass(remote_.latency_us / 2);
  }
  EXPECT_GT(remote_.contents().blocks(), 0);
}

}  // namespace
}  // namespace kvasir
