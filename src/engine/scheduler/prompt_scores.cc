#include "engine/scheduler/prompt_scores.h"

#include <span>
#include <utility>

namespace kvasir {

void PromptScores::Add(ActiveRequest& request, RowScore score, StepOutcome* outcome) {
  constexpr uint64_t kEntryBytes = 256, kAllocationBytes = 24;  // The containers' own.
  const GenerateRequest& want = request.want;
  TokenEvent event;
  event.of_prompt = true;
  event.token = score.next;
  event.logprobs = score.logprobs;
  outcome->events.push_back({want.id, std::move(event)});
  request.block_scores.push_back(std::move(score));
  const size_t block = request.scored++ / block_tokens_;
  // The prompt's last row has no score.
  const bool is_last = request.scored + 1 == request.summary.prompt_tokens;
  if (request.scored % block_tokens_ != 0 && !is_last) return;
  std::vector<RowScore> rows = std::exchange(request.block_scores, {});
  if (block == want.names.size() || !want.may_save()) return;
  const uint64_t row_bytes =
      sizeof(RowScore) + kAllocationBytes + want.top_logprobs * sizeof(TokenLogProb);
  blocks_.Put({want.root, want.top_logprobs, want.names[block]}, std::move(rows),
              kEntryBytes + block_tokens_ * row_bytes);
}

void PromptScores::Recall(ActiveRequest& request, StepOutcome* outcome) {
  const GenerateRequest& want = request.want;
  const std::span<const TokenId> tokens = request.choices[0]->sequence->known();
  while (request.scored + 1 < request.summary.prompt_tokens) {
    const size_t block = request.scored / block_tokens_, row = request.scored % block_tokens_;
    if (block == want.names.size()) return;
    const std::vector<RowScore>* rows =
        blocks_.Find({want.root, want.top_logprobs, want.names[block]});
    // A block's last row scores the first token of the next one, which its name does not cover.
    if (rows == nullptr || row >= rows->size() || (*rows)[row].next != tokens[request.scored + 1])
      return;
    Add(request, (*rows)[row], outcome);
  }
}

void PromptScores::DropRoot(const BlockHash& root) {
  blocks_.EraseFrom({root, 0, {}}, [&root](const Key& key) { return std::get<0>(key) == root; });
}

}  // namespace kvasir
