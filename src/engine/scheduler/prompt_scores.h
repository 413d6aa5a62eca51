// PromptScores: the log-probabilities of recently scored prompts, by block.
//
// KV holds no logits. So a request that scores its prompt can reuse KV only as far as it has the
// scores. A block's name covers all that its rows depend on, so remembered scores have the same bits
// as computed ones. They stay in memory, and only requests of the same root find them.
//
// Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_
#define KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_

#include <cstddef>
#include <cstdint>
#include <tuple>
#include <vector>

#include "base/lru_cache.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/step_plan.h"
#include "kv/block_hash.h"

namespace kvasir {

class PromptScores {
 public:
  explicit PromptScores(uint32_t block_tokens) : block_tokens_(block_tokens) {}

  // Gives the request's client the score of its next row, and remembers each full block.
  void Add(ActiveRequest& request, RowScore score, StepOutcome* outcome);
  // Adds all of its next scores that are remembered.
  void Recall(ActiveRequest& request, StepOutcome* outcome);
  void DropRoot(const BlockHash& root);

 private:
  static constexpr uint64_t kMaxBytes = 16 << 20;
  using Key = std::tuple<BlockHash, uint32_t, BlockHash>;  // Root, top_logprobs and block.

  const uint32_t block_tokens_;
  LruCache<Key, std::vector<RowScore>> blocks_{SIZE_MAX, kMaxBytes};
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_
