// BenchLoad: random prompts and greedy answers through an engine, for measuring steps. The content
// of a step does not depend on timing: guesses are off, and prompts take whole steps.
#ifndef KVASIR_APP_BENCH_LOAD_H_
#define KVASIR_APP_BENCH_LOAD_H_

#include <cstdint>
#include <memory>
#include <vector>

#include "base/clock.h"
#include "base/rng.h"
#include "base/status.h"
#include "engine/engine.h"
#include "engine/loading/loaded_model.h"

namespace kvasir {

class BenchLoad {
 public:
  // `runner` and `kv` may be the model's own or others for the same weights; all must outlive the load.
  BenchLoad(const LoadedModel& model, ModelRunner& runner, KvCache& kv, uint64_t seed);

  // Reads a prompt of `count` new tokens behind `depth` cached ones; returns the seconds it took to the
  // first token of the answer.
  StatusOr<double> Prefill(uint32_t depth, uint32_t count);

  // The extra cost of a token per preceding token, relative to the cost of the first token.
  // Measured if prompts were longer than a step.
  double depth_cost() const { return engine_->snapshot().depth_cost; }

  // Starts `batch` answers of `steps` tokens behind `context` tokens each, the first `shared` of which are
  // the same for all. The prompts have been read when it returns. Then each Step computes a token of each.
  Status StartDecoding(uint32_t batch, uint32_t shared, uint32_t context, uint32_t steps);
  void Step() { engine_->RunOnce(); }
  // Ends the answers and empties the cache.
  void Stop();

 private:
  void AppendRandom(uint32_t count, std::vector<TokenId>* tokens);
  Status Submit(const std::vector<TokenId>& prompt, uint32_t max_tokens);
  // Runs steps until every request has its first token.
  Status Start();

  const BlockHash root_;
  KvCache& kv_;
  const uint32_t vocab_size_;
  SteadyClock clock_;
  std::unique_ptr<Engine> engine_;
  Rng rng_;
  std::vector<Engine::Submitted> requests_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_H_
