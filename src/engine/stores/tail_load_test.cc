// What a restarted engine computes, and what its stores get for that.
#include <gtest/gtest.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "engine/fake_engine_for_test.h"
#include "engine/stores/store_client.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

class StoredTails : public ::testing::Test {
 protected:
  static constexpr uint32_t kGroups = 2;

  StoredTails() {
    store_.set_faults(false);
    Restart();
  }

  void Restart() {
    server_.reset();
    server_ = std::make_unique<FakeEngine>(
        FakeEngine::Options{.scheduler = {.store_wait_us = 100'000}, .stores = {&store_}}, clock_);
  }

  static std::string Text(size_t count) {
    std::string text;
    for (size_t i = 0; i < count; ++i) text.push_back(static_cast<char>('a' + i * i % 23));
    return text;
  }

  // Checks the answer, and lets the engine save its KV.
  RequestSummary Ask(const std::string& prompt, uint32_t new_tokens = 1, TimeUs run_ms = 200) {
    GenerateRequest request;
    request.prompt.tokens = FakeEngine::Tokens(prompt);
    request.options.max_new_tokens = new_tokens;
    const auto stream = server_->engine().Submit(std::move(request), nullptr).value().stream;
    for (TimeUs turn = 0; turn < run_ms; ++turn) {
      server_->engine().RunOnce();
      clock_.Advance(1000);
    }
    const TokenStream::Batch batch = stream->Take();
    std::string text;
    for (const TokenEvent& event : batch.events) text += event.text;
    EXPECT_EQ(text, server_->Continuation(prompt, new_tokens));
    return batch.end.value_or(RequestSummary());
  }

  ManualClock clock_;
  FaultyStore store_{FakeEngine::Layout(), /*seed=*/1};
  std::unique_ptr<FakeEngine> server_;
};

TEST_F(StoredTails, ARepeatedPromptComputesOneTokenAtAnyLengthForOneMoreBlock) {
  for (uint32_t length = 1; length <= 50; ++length) {
    const uint32_t new_tokens = length % 3 == 0 ? 1 : 20;
    store_.Clear();
    Restart();
    Ask(Text(length), new_tokens);
    const uint64_t blocks = store_.blocks();
    EXPECT_LE(blocks, kGroups * ((length + new_tokens - 1) / 16 + 1)) << length;
    Restart();
    const RequestSummary again = Ask(Text(length), new_tokens);
    EXPECT_EQ(again.cached_tokens, length - 1);
    EXPECT_EQ(again.stored_tokens.disk, length - 1);
    EXPECT_EQ(store_.blocks(), blocks) << length;
  }
}

TEST_F(StoredTails, ALongerPromptLoadsTheLongestTailAfterTheStoredBlocks) {
  for (const size_t length : {35, 44, 39}) Ask(Text(length));
  Restart();
  EXPECT_EQ(Ask(Text(100)).stored_tokens.disk, 44u);
}

TEST_F(StoredTails, ATailIsLoadedAfterBlocksInMemory) {
  Ask(Text(32) + "xxxxxxx");
  Restart();
  Ask(Text(32) + "xxyy");
  const RequestSummary summary = Ask(Text(32) + "xxxxxxx");
  EXPECT_EQ(summary.cached_tokens, 38u);
  EXPECT_EQ(summary.stored_tokens.disk, 4u);
}

TEST_F(StoredTails, TheAnswersTailIsStoredIfThePromptNeedsNone) {
  Ask(Text(32), 10);
  Restart();
  EXPECT_EQ(Ask(Text(32) + server_->Continuation(Text(32), 10) + "more").cached_tokens, 41u);
}

TEST_F(StoredTails, ATailThatLacksAGroupIsComputed) {
  Ask(Text(10));
  store_.Erase(ChildHash({}, FakeEngine::Tokens(Text(10))), /*group=*/1);
  Restart();
  EXPECT_EQ(Ask(Text(10)).cached_tokens, 0u);
  Restart();
  EXPECT_EQ(Ask(Text(10)).cached_tokens, 9u);
}

TEST_F(StoredTails, ASilentStoreIsReportedAndThenLeftAlone) {
  store_.set_dead(true);
  const RequestSummary first = Ask(Text(10), 1, StorePrices::kGraceUs / 1000 + 200);
  EXPECT_EQ(first.store_skips[static_cast<size_t>(store_.kind())], StoreSkip::kNoAnswer);
  EXPECT_EQ(Ask("zzzzz").queue_us, 0);
}

TEST(LoadsInFlight, AreBoundedForEachStore) {
  FakeModelRunner::Options sizes;
  sizes.block_tokens = 256;
  FakeModelRunner runner(sizes);
  const KvLayout& layout = runner.kv_layout();
  FaultyStore hung(layout, /*seed=*/1);
  FaultyStore other(layout, /*seed=*/1);
  hung.set_dead(true);
  other.set_dead(true);
  const size_t piece = BlockCodec::kHeaderBytes + layout.block_bytes(0);
  StoreClient client({&hung, &other}, BlockBuffers::Create(piece, 256 << 20).value(), runner);
  StoreCommands commands;
  const size_t blocks_in_mib = (1 << 20) / layout.block_bytes(0);
  for (size_t i = 0; i < 101; ++i) {
    commands.loads.push_back({.store = i / 100, .load = {}, .blocks = {}});
    commands.loads.back().blocks.resize(blocks_in_mib);
  }
  client.CarryOut(commands);
  EXPECT_EQ(hung.stuck(), 32u);
  EXPECT_EQ(other.stuck(), 1u);
}

}  // namespace
}  // namespace kvasir
