// Conversations that share a system prompt and do not fit the KV memory together, with a store and a
// restart. The model is scripted and the store answers at the next plan, so all counts repeat exactly.
#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "engine/stores/store_loader.h"
#include "model/testing/fake_runner.h"
#include "store/block_codec.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

// The engine's turns take so little time that loading always beats computing.
class TurnClock : public Clock {
 public:
  TimeUs Now() const override { return now_; }
  void Tick() { ++now_; }

 private:
  TimeUs now_ = 0;
};

class Conversations {
 public:
  static constexpr uint32_t kBlockTokens = 16;
  static constexpr uint32_t kRounds = 3;
  static constexpr uint32_t kMaxTurnTokens = 64;
  // A new block is in the store after so many turns. Until then, evicting it loses it for a request.
  static constexpr int kSavingTurns = 3;

  explicit Conversations(uint64_t seed) : rng_(seed), clients_(2 + rng_.Below(5)) {
    std::vector<TokenId> system;
    AddTokens(rng_.Below(300), &system);
    for (Client& client : clients_) client.prompt = system;
    // The memory holds the longest conversation that there can be, and a little more.
    const uint64_t own_tokens = uint64_t{2} * kRounds * kMaxTurnTokens;
    const uint64_t tokens =
        system.size() + own_tokens + rng_.Below(own_tokens * clients_.size() / 4);
    runner_options_.vocab_size = kLettersVocab;
    runner_options_.window = 1024;
    runner_options_.block_tokens = kBlockTokens;
    runner_options_.limits = {64, 8, 8};
    runner_options_.block_count = static_cast<uint32_t>(tokens / kBlockTokens + 2);
    store_ = std::make_unique<FaultyStore>(FakeModelRunner(runner_options_).kv_layout(), seed);
    store_->set_faults(false);
  }

  // Starts a new engine, on which each client sends kRounds requests, one after the other.
  void Play() {
    FakeModelRunner runner(runner_options_);
    KvCache::Options kv_options;
    kv_options.layout = runner.kv_layout();
    kv_options.block_counts = {runner_options_.block_count, runner_options_.block_count};
    kv_options.max_sequences = 8 + StoreLoader::kMaxLoading;
    kv_options.max_sequence_tokens = 1024;
    const std::unique_ptr<KvCache> kv = KvCache::Create(kv_options).value();
    const size_t piece = BlockCodec(runner.kv_layout(), std::nullopt).largest_sealed_bytes();
    Engine::Options options;
    options.scheduler = {.max_batch = 8, .max_batch_tokens = 64, .max_logits_rows = 8};
    options.cost = {/*linear_macs=*/1000, /*attention_macs=*/0, /*initial_macs_per_us=*/1};
    options.cost.knows_rate = true;
    options.stores = {store_.get()};
    options.buffers = BlockBuffers::Create(piece, 256 * piece).value();
    Engine engine(options, runner, *kv, *tokenizer_, clock_);
    for (Client& client : clients_) client.rounds_left = kRounds;
    for (int turn = 0, idle_turns = 0; idle_turns < kSavingTurns; ++turn) {
      ASSERT_LT(turn, 10'000) << "requests never end";
      ++idle_turns;
      for (Client& client : clients_) {
        if (Serve(engine, client)) idle_turns = 0;
      }
      engine.RunOnce();
      clock_.Tick();
    }
    loaded_tokens_ += engine.snapshot().scheduler.stored_tokens.disk;
  }

  uint64_t loaded_tokens() const { return loaded_tokens_; }

 private:
  struct Client {
    std::vector<TokenId> prompt;
    size_t earlier_tokens = 0;  // The length of its last prompt that was answered.
    uint32_t rounds_left = 0;
    TimeUs sends_at = 0;
    std::shared_ptr<TokenStream> stream;
  };

  void AddTokens(uint64_t count, std::vector<TokenId>* tokens) {
    for (; count > 0; --count) tokens->push_back(TokenId{static_cast<int32_t>(rng_.Below(26))});
  }

  // Judges the client's answer if it has ended, and sends its next request. False: it has no more.
  bool Serve(Engine& engine, Client& client) {
    if (client.stream != nullptr) {
      const TokenStream::Batch batch = client.stream->Take();
      if (!batch.end.has_value()) return true;
      EXPECT_GE(batch.end->cached_tokens, client.earlier_tokens / kBlockTokens * kBlockTokens)
          << kStoreSkipNames[static_cast<size_t>(
                 batch.end->store_skips[static_cast<size_t>(BlockStore::Kind::kDisk)])];
      client.earlier_tokens = client.prompt.size();
      client.stream = nullptr;
      client.sends_at = clock_.Now() + kSavingTurns;
    }
    if (client.rounds_left == 0) return false;
    if (clock_.Now() < client.sends_at) return true;
    --client.rounds_left;
    AddTokens(1 + rng_.Below(kMaxTurnTokens), &client.prompt);
    GenerateRequest request;
    request.prompt.tokens = client.prompt;
    request.options.max_new_tokens = static_cast<uint32_t>(rng_.Between(1, 16));
    request.options.ignore_eos = true;
    client.stream = engine.Submit(std::move(request), nullptr)->stream;
    return true;
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  Rng rng_;
  TurnClock clock_;
  std::vector<Client> clients_;
  FakeModelRunner::Options runner_options_;
  std::unique_ptr<FaultyStore> store_;
  uint64_t loaded_tokens_ = 0;
};

TEST(Conversations, NoFullBlockOfAnEarlierRequestIsComputedAgain) {
  uint64_t loaded_tokens = 0;
  const auto seeds = TestSeeds(/*count=*/100);
  for (const uint64_t seed : seeds) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Conversations conversations(seed);
    conversations.Play();
    conversations.Play();
    loaded_tokens += conversations.loaded_tokens();
  }
  EXPECT_GT(loaded_tokens, 100 * seeds.size());
}

}  // namespace
}  // namespace kvasir
