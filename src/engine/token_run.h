// TokenRun: computes given tokens as one sequence, chunk by chunk, without an engine: for commands
// that want logits of known texts (perplexity, logits).
//
// Unless it is given a prompt, nothing is reused from the cache, so that every position has logits.
// Thread: one at a time.
#ifndef KVASIR_ENGINE_TOKEN_RUN_H_
#define KVASIR_ENGINE_TOKEN_RUN_H_

#include <cstdint>
#include <span>
#include <vector>

#include "base/status.h"
#include "kv/kv_cache.h"
#include "model/runner.h"

namespace kvasir {

class TokenRun {
 public:
  // Begins with what the cache has of `prompt`. All must outlive it, and no engine may use them meanwhile.
  TokenRun(ModelRunner& runner, KvCache& kv, const KvPrompt& prompt = {});
  ~TokenRun();
  TokenRun(const TokenRun&) = delete;
  TokenRun& operator=(const TokenRun&) = delete;

  uint32_t computed() const { return kv_.computed(id_); }
  KvView view() const { return kv_.view(id_); }

  // REQUIRES: nothing is computed yet, and no other run looks for these tokens in the cache.
  void set_adapter(const BatchAdapter& adapter) { batch_.sequences[0].adapter = adapter; }

  // Appends the tokens. runner.logits(i) then predicts the token after tokens[logits_begin + i].
  // kResourceExhausted if the cache cannot hold them. REQUIRES: within the runner's limits.
  Status Compute(std::span<const TokenId> tokens, uint32_t logits_begin);

 private:
  ModelRunner& runner_;
  KvCache& kv_;
  SequenceId id_;
  Batch batch_;
  std::vector<KvCopy> copies_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_TOKEN_RUN_H_
