// What SpreadStore costs the engine between two steps: asking for a prompt of 4,000 tokens, taking
// the answer, and a Poll while nothing is in flight; for 3 and 64 nodes, which answer at once.
#include <benchmark/benchmark.h>

#include <string>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "store/spread_store.h"

namespace kvasir {
namespace {

class InstantStore final : public BlockStore {
 public:
  Kind kind() const override { return Kind::kRemote; }
  void Find(StoreFind find) override {
    MutexLock lock(mutex_);
    found_.push_back({find.ticket, std::vector<uint8_t>(find.names.size(), 1)});
  }
  void Load(StoreLoad) override {}
  void Offer(StoreOffer) override {}
  void Poll(StoreReplies* replies) override {
    MutexLock lock(mutex_);
    for (StoreReplies::Found& found : found_) replies->found.push_back(std::move(found));
    found_.clear();
  }
  void DropRoot(const BlockHash&) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

 private:
  Mutex mutex_;
  std::vector<StoreReplies::Found> found_ KV_GUARDED_BY(mutex_);
};

enum class Part { kFind, kAnswer, kIdle };

void BM_Spread(benchmark::State& state, Part part) {
  const SteadyClock clock;
  StoreMap map;
  std::vector<SpreadStore::Member> members;
  for (int64_t i = 0; i < state.range(0); ++i) {
    map.nodes.push_back({"node://10.0.0." + std::to_string(i)});
    members.push_back({map.nodes.back().address, std::make_unique<InstantStore>()});
  }
  SpreadStore store({}, map, std::move(members), clock);
  StoreFind prompt{0, BlockHash(), {BlockHash()}, 1};
  for (int32_t i = 1; i < 250; ++i) {
    const TokenId token{i};
    prompt.names.push_back(ChildHash(prompt.names.back(), std::span(&token, 1)));
  }
  StoreReplies replies;
  for (auto _ : state) {
    if (part != Part::kIdle) {
      if (part == Part::kAnswer) state.PauseTiming();
      StoreFind find = prompt;
      find.ticket = ++prompt.ticket;
      store.Find(std::move(find));
      part == Part::kAnswer ? state.ResumeTiming() : state.PauseTiming();
    }
    store.Poll(&replies);
    if (part == Part::kFind) state.ResumeTiming();
    replies.Clear();
  }
}

BENCHMARK_CAPTURE(BM_Spread, find, Part::kFind)->Arg(3)->Arg(64)->Unit(benchmark::kMicrosecond);
BENCHMARK_CAPTURE(BM_Spread, answer, Part::kAnswer)->Arg(3)->Arg(64)->Unit(benchmark::kMicrosecond);
BENCHMARK_CAPTURE(BM_Spread, idle, Part::kIdle)->Arg(3)->Arg(64)->Unit(benchmark::kMicrosecond);

}  // namespace
}  // namespace kvasir

BENCHMARK_MAIN();
