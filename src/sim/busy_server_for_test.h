// BusyServer: the real engine on a simulated machine with a disk, and clients that keep it busy. Only
// the steps and the disk move the clock. Thread: one.
#ifndef KVASIR_SIM_BUSY_SERVER_FOR_TEST_H_
#define KVASIR_SIM_BUSY_SERVER_FOR_TEST_H_

#include <algorithm>
#include <array>
#include <memory>
#include <string>
#include <vector>

#include "base/rng.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "engine/stores/store_loader.h"
#include "sim/sim_runner.h"
#include "sim/sim_store.h"
#include "store/block_codec.h"

namespace kvasir {

// Two cores without VNNI, and two with AMX.
inline EngineCosts MachineFor3B(bool has_amx) {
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
    int32_t priority = 0;
    Grammar::Shared grammar = nullptr;
  };
  struct Times {
    double first_token_us = 0;
    double decode_us = 0;
    RequestSummary summary;
  };

  // At first, the engine believes in this share of its real speed. Each KV head takes 512 bytes for
  // each token. A new server has not yet measured a step.
  BusyServer(const EngineCosts& costs, uint64_t seed, double believed_speed = 1,
             const SchedulerOptions& limits = {}, uint32_t kv_heads = 144, bool is_new = false)
      : rng_(seed) {
    KvCache::Options cache;
    KvGroup& group = cache.layout.groups.emplace_back();
    group.layers = {0};
    group.head_dim = 128;
    group.kv_heads = kv_heads;
    Engine::Options options;
    options.scheduler = limits;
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
    if (!is_new) Time({.new_tokens = 100, .answer_tokens = 8});  // It learns its speed.
  }

  // Each of them sends its next request as soon as it has its answer.
  void AddClients(uint32_t count, const Ask& ask) { clients_.insert(clients_.end(), count, {ask}); }
  void RunFor(TimeUs us) {
    for (const TimeUs end = clock_.Now() + us; clock_.Now() < end;) Turn();
  }
  // Time passes between two steps, as on a suspended machine.
  void Stall(TimeUs us) { clock_.AdvanceTo(clock_.Now() + us); }
  // From now on, so much time passes before each step, as for a draft model.
  void StallEachStep(TimeUs us) { stall_us_ = us; }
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

  Engine& engine() { return *engine_; }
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
    request.priority = ask.priority;
    request.options.grammar = ask.grammar;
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
    Stall(stall_us_);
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
  TimeUs stall_us_ = 0;
  TimeUs longest_step_us_ = 0;
  uint32_t submitted_ = 0;
};

inline constexpr TimeUs kBusySecondUs = 1'000'000;

}  // namespace kvasir

#endif  // KVASIR_SIM_BUSY_SERVER_FOR_TEST_H_
