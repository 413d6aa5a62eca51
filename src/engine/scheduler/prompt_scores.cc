#include "engine/scheduler/prompt_scores.h"

#include <algorithm>
#include <span>
#include <utility>

namespace kvasir {

void PromptScores::Add(ActiveRequest& request, RowScore score, StepOutcome* outcome) {
  // Estimates of what the cache's entries and the allocator add to the scores.
  constexpr uint64_t kEntryBytes = 256, kAllocationBytes = 24;
  const GenerateRequest& want = request.want;
  TokenEvent event;
  event.of_prompt = true;
  event.token = score.next;
  event.logprobs = score.logprobs;
  outcome->events.push_back({want.id, std::move(event)});
  request.block_scores.push_back(std::move(score));
  const size_t block = request.scored / block_tokens_;
  ++request.scored;
  // The prompt's last row has no score.
  const bool is_last = request.scored + 1 == request.summary.prompt_tokens;
  if (request.scored % block_tokens_ != 0 && !is_last) return;
  Rows rows = std::exchange(request.block_scores, {});
  if (!want.may_save()) return;
  const uint64_t row_bytes =
      sizeof(RowScore) + kAllocationBytes + want.top_logprobs * sizeof(TokenLogProb);
  const uint64_t bytes = kEntryBytes + block_tokens_ * row_bytes;
  if (block < want.names.size())
    blocks_.Put({want.own_root(), want.top_logprobs, want.names[block]}, rows, bytes);
  if (const std::optional<BranchKey> key = BranchKeyOf(request, block))
    branches_.Put(*key, std::move(rows), bytes);
}

void PromptScores::Recall(ActiveRequest& request, StepOutcome* outcome) {
  while (const RowScore* score = FindNext(request)) Add(request, *score, outcome);
}

void PromptScores::DropRoot(const BlockHash& root) {
  const auto has_root = [&root](const auto& key) { return std::get<0>(key) == root; };
  blocks_.EraseFrom({root, 0, {}}, has_root);
  branches_.EraseFrom({root, 0, {}, {}}, has_root);
}

// Returns nullopt if the block has a mark. Behind that of an image or an adapter, equal tokens do
// not mean equal scores.
std::optional<PromptScores::BranchKey> PromptScores::BranchKeyOf(const ActiveRequest& request,
                                                                 size_t block) const {
  const GenerateRequest& want = request.want;
  const size_t begin = block * block_tokens_;
  if (!MarksWithin(want.marks, begin, block_tokens_).empty()) return std::nullopt;
  return BranchKey{want.own_root(), want.top_logprobs,
                   block == 0 ? want.root : want.names[block - 1],
                   request.choices[0]->sequence->known()[begin]};
}

// The remembered score of the request's next row, or null.
const RowScore* PromptScores::FindNext(const ActiveRequest& request) {
  if (request.scored + 1 >= request.summary.prompt_tokens) return nullptr;
  const GenerateRequest& want = request.want;
  const size_t block = request.scored / block_tokens_, row = request.scored % block_tokens_;
  // Each row scores the token after it, so a block's name does not cover the token that its last
  // row scores. A branch key covers even less. So the scored tokens themselves are compared.
  const std::span<const TokenId> scored =
      request.choices[0]->sequence->known().subspan(block * block_tokens_ + 1, row + 1);
  const auto score_in = [&](const Rows* rows) -> const RowScore* {
    if (rows == nullptr || row >= rows->size()) return nullptr;
    const bool is_same =
        std::ranges::equal(std::span(*rows).first(row + 1), scored, {}, &RowScore::next);
    return is_same ? &(*rows)[row] : nullptr;
  };
  if (block < want.names.size()) {
    const Key key = {want.own_root(), want.top_logprobs, want.names[block]};
    if (const RowScore* score = score_in(blocks_.Find(key))) return score;
  }
  const std::optional<BranchKey> key = BranchKeyOf(request, block);
  return key.has_value() ? score_in(branches_.Find(*key)) : nullptr;
}

}  // namespace kvasir
