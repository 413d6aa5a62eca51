#include "bench/guessing.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include "base/rng.h"
#include "bench/machine_limits.h"
#include "bench/timing.h"
#include "engine/token_run.h"
#include "io/terminal.h"
#include "kernels/rows/logits_row.h"
#include "model/draft/draft_head.h"

namespace kvasir {
namespace {

constexpr uint32_t kMeasuredGuesses = 3;

// One sequence of random tokens.
class RandomRun {
 public:
  RandomRun(ModelRunner& runner, KvCache& kv, uint64_t seed)
      : runner_(runner), run_(runner, kv), rng_(seed) {}

  // Computes `count` more tokens, with logits of all or of the last. Returns the seconds.
  StatusOr<double> Compute(uint32_t count, bool all_logits) {
    const size_t end = size_t{run_.computed()} + count;
    while (known_.size() <= end) {
      known_.push_back(TokenId{static_cast<int32_t>(rng_.Below(runner_.config().vocab_size))});
    }
    const double start = NowSeconds();
    while (run_.computed() < end) {
      const uint32_t left = static_cast<uint32_t>(end) - run_.computed();
      const uint32_t rows = std::min(left, runner_.limits().max_rows);
      KV_RETURN_IF_ERROR(run_.Compute(std::span(known_).subspan(run_.computed(), rows),
                                      all_logits ? 0 : rows - (rows == left ? 1 : 0)));
    }
    return NowSeconds() - start;
  }

  double Guess(DraftHead& head) {
    const double start = NowSeconds();
    std::vector<TokenId> guesses;
    while (guesses.size() < kMeasuredGuesses && head.CanGuess(run_.view(), run_.computed())) {
      head.AddGuess(run_.view(), known_, guesses);
      head.Guess();
      guesses.push_back(TokenId{static_cast<int32_t>(ArgMax(head.guess_logits(0)))});
    }
    return NowSeconds() - start;
  }

 private:
  ModelRunner& runner_;
  TokenRun run_;
  Rng rng_;
  std::vector<TokenId> known_;  // One more than are computed.
};

// The first round warms up.
Status MeasurePrompts(LoadedModel& model, const GuessingLoad& load, GuessingCosts& costs) {
  std::vector<double> plain, headed;
  for (int round = 0; round <= load.rounds; ++round) {
    for (std::vector<double>* seconds : {&plain, &headed}) {
      if (seconds == &headed && model.head() == nullptr) continue;
      model.kv().EvictAll();
      RandomRun run(seconds == &plain ? *model.cpu_runner() : model.runner(), model.kv(), 0);
      KV_ASSIGN_OR_RETURN(const double took, run.Compute(load.prompt_tokens, false));
      if (round > 0) seconds->push_back(took);
    }
  }
  costs.prompt_s = Summarise(plain).median_s;
  if (!headed.empty()) costs.head = {.prompt_s = Summarise(headed).median_s};
  return OkStatus();
}

}  // namespace

uint64_t GuessingLoad::longest_sequence() const {
  const uint64_t rows = std::accumulate(kCheckedRows.begin(), kCheckedRows.end(), uint64_t{0});
  return std::max<uint64_t>(prompt_tokens, context + rows * kSteps * static_cast<uint64_t>(rounds));
}

StatusOr<GuessingCosts> MeasureGuessing(LoadedModel& model, const GuessingLoad& load) {
  GuessingCosts costs;
  KV_RETURN_IF_ERROR(MeasurePrompts(model, load, costs));
  KV_ASSIGN_OR_RETURN(const MemoryProbe probe, MemoryProbe::Create(model.weights().step_bytes()));
  RandomRun plain(*model.cpu_runner(), model.kv(), 1);
  RandomRun headed(model.runner(), model.kv(), 2);
  KV_RETURN_IF_ERROR(plain.Compute(load.context, false).status());
  if (costs.head.has_value()) KV_RETURN_IF_ERROR(headed.Compute(load.context, false).status());
  std::array<std::vector<double>, kCheckedRows.size()> steps, bytes;
  std::vector<double> guesses, checks, gb_s;
  for (uint32_t turn = 0; turn < GuessingLoad::kSteps * static_cast<uint32_t>(load.rounds);
       ++turn) {
    if (turn % GuessingLoad::kSteps == 0) gb_s.push_back(probe.Measure(model.team()));
    for (size_t i = 0; i < kCheckedRows.size(); ++i) {
      KV_ASSIGN_OR_RETURN(steps[i].emplace_back(), plain.Compute(kCheckedRows[i], true));
      const StepCounters& counters = model.cpu_runner()->last_step();
      bytes[i].push_back(static_cast<double>(counters.weight_bytes + counters.kv_read_bytes));
    }
    if (!costs.head.has_value()) continue;
    guesses.push_back(headed.Guess(*model.head()));
    KV_ASSIGN_OR_RETURN(checks.emplace_back(), headed.Compute(1 + kMeasuredGuesses, true));
  }
  costs.read_gb_s = Summarise(gb_s).median_s;
  for (size_t i = 0; i < kCheckedRows.size(); ++i) {
    costs.steps[i] = {Summarise(steps[i]).median_s, Summarise(bytes[i]).median_s};
  }
  if (costs.head.has_value()) {
    costs.head->guesses_s = Summarise(guesses).median_s;
    costs.head->check_s = Summarise(checks).median_s;
  }
  return costs;
}

}  // namespace kvasir
