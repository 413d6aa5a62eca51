// PromptScores: the log-probabilities of recently scored prompts, by block.
//
// KV holds no logits. So a request that scores its prompt can reuse KV only as far as it has the
// scores. A block's name covers all that its rows depend on, so remembered scores have the same bits
// as computed ones. They stay in memory, and only requests of the same key and salt find them.
//
// Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_
#define KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_

#include <cstddef>
#include <cstdint>
#include <optional>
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

  // Gives the request's client the score of its next row, and remembers each block.
  void Add(ActiveRequest& request, RowScore score, StepOutcome* outcome);
  // Adds all of its next scores that are remembered.
  void Recall(ActiveRequest& request, StepOutcome* outcome);
  void DropRoot(const BlockHash& root);

 private:
  static constexpr uint64_t kMaxBlockBytes = 15 << 20;
  static constexpr uint64_t kMaxBranchBytes = 1 << 20;
  using Rows = std::vector<RowScore>;
  using Key = std::tuple<BlockHash, uint32_t, BlockHash>;  // Root, top_logprobs and block.
  // Root, top_logprobs, the block before it, and the block's first token.
  using BranchKey = std::tuple<BlockHash, uint32_t, BlockHash, TokenId>;

  std::optional<BranchKey> BranchKeyOf(const ActiveRequest& request, size_t block) const;
  const RowScore* FindNext(const ActiveRequest& request);

  const uint32_t block_tokens_;
  LruCache<Key, Rows> blocks_{SIZE_MAX, kMaxBlockBytes};
  // A second index of the newest blocks, full or not. It serves a prompt that diverges or ends
  // within a block, and so does not know that block's name.
  LruCache<BranchKey, Rows> branches_{SIZE_MAX, kMaxBranchBytes};
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PROMPT_SCORES_H_
