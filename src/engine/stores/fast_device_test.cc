// The tiers beside a device that computes KV faster than a disk takes it.
#include <gtest/gtest.h>

#include <deque>
#include <memory>
#include <string>
#include <utility>

#include "engine/fake_engine_for_test.h"
#include "store/memory_store.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

// It keeps its offers, and so their buffers, until the test lets it write them.
class StalledDisk final : public BlockStore {
 public:
  StalledDisk() { written_.set_faults(false); }

  Kind kind() const override { return Kind::kDisk; }
  void Find(StoreFind find) override { written_.Find(std::move(find)); }
  void Load(StoreLoad load) override { written_.Load(std::move(load)); }
  void Offer(StoreOffer offer) override { waiting_.push_back(std::move(offer)); }
  void Poll(StoreReplies* replies) override { written_.Poll(replies); }
  void DropRoot(const BlockHash& /*root*/) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

  // Returns whether a block was waiting.
  bool WriteOne() {
    if (waiting_.empty()) return false;
    written_.Offer(std::move(waiting_.front()));
    waiting_.pop_front();
    return true;
  }

 private:
  FaultyStore written_{FakeEngine::Layout(), /*seed=*/1};
  std::deque<StoreOffer> waiting_;
};

class FastDevice : public ::testing::Test {
 protected:
  static constexpr uint32_t kBlocks = 10, kTokens = kBlocks * kUnitTokens;

  void Start(BlockStore* store, uint32_t block_count) {
    server_ =
        std::make_unique<FakeEngine>(FakeEngine::Options{.scheduler = {.store_wait_us = 100'000},
                                                         .stores = {store},
                                                         .block_count = block_count,
                                                         .buffer_count = 16},
                                     clock_);
  }

  void Turn() {
    server_->engine().RunOnce();
    clock_.Advance(1000);
  }

  static std::string Prompt(char letter) { return std::string(kTokens + 1, letter); }

  std::shared_ptr<TokenStream> Send(char letter, GenerateRequest request = {}) {
    request.prompt.tokens = FakeEngine::Tokens(Prompt(letter));
    request.options.max_new_tokens = 1;
    auto stream = server_->engine().Submit(std::move(request), nullptr).value().stream;
    for (int turn = 0; turn < 30; ++turn) Turn();
    return stream;
  }

  RequestSummary Ask(char letter) {
    const TokenStream::Batch batch = Send(letter)->Take();
    EXPECT_EQ(batch.events.at(0).text, server_->Continuation(Prompt(letter), 1));
    return batch.end.value_or(RequestSummary());
  }

  ManualClock clock_;
  std::unique_ptr<MemoryStore> host_ =
      *MemoryStore::Create(FakeEngine::Layout(), {4 << 20}, clock_);
  StalledDisk disk_;
  std::unique_ptr<FakeEngine> server_;
};

TEST_F(FastDevice, TheHostGetsOnlyWindowsWhileTheDeviceHasRoom) {
  Start(host_.get(), /*block_count=*/256);
  for (const char letter : {'a', 'b', 'c'}) Ask(letter);
  EXPECT_LT(host_->numbers().blocks, 3 * kBlocks / 2);
}

TEST_F(FastDevice, WhatTheDeviceEvictsComesBackFromTheHost) {
  Start(host_.get(), /*block_count=*/4 * kBlocks);
  for (char letter = 'a'; letter <= 'l'; ++letter) Ask(letter);
  for (char letter = 'a'; letter <= 'l'; ++letter) {
    EXPECT_EQ(Ask(letter).cached_tokens, kTokens) << letter;
  }
}

TEST_F(FastDevice, APromisedPromptIsSavedBeforeTheBacklogOfChats) {
  Start(&disk_, /*block_count=*/256);
  for (char letter = 'a'; letter <= 'l'; ++letter) Ask(letter);
  GenerateRequest prewarming;
  prewarming.output = Output::kCache;
  Send('z', std::move(prewarming));
  // Those that have a buffer already, and the blocks and windows of one prompt.
  for (uint32_t written = 0; written < 8 + 2 * kBlocks; ++written) {
    ASSERT_TRUE(disk_.WriteOne());
    Turn();
  }
  server_->engine().Stop(/*drain=*/false);
  Start(&disk_, /*block_count=*/256);
  EXPECT_EQ(Ask('z').cached_tokens, kTokens);
  EXPECT_EQ(Ask('l').cached_tokens, 0);
}

}  // namespace
}  // namespace kvasir
