#include "engine/scheduler/active_request.h"

#include <span>
#include <string>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

// Whether the prompt and the cached branch go on with the same bytes, at least to the end of the
// first token of each. The cache then missed only because the same text was tokenized differently.
bool ContinuesWithSameText(const Tokenizer& tokenizer, std::span<const TokenId> prompt,
                           const KvDivergence& divergence) {
  // Equal tokens diverge only if their marks differ, as the placeholders of two images do.
  if (prompt[divergence.at] == divergence.cached[0]) return false;
  std::string cached, own;
  for (uint32_t i = 0; i < divergence.cached_count; ++i) {
    cached += tokenizer.TokenBytes(divergence.cached[i]);
  }
  for (size_t i = divergence.at; i < prompt.size() && own.size() < cached.size(); ++i) {
    own += tokenizer.TokenBytes(prompt[i]);
  }
  const size_t common = std::min(cached.size(), own.size());
  const size_t first_own = tokenizer.TokenBytes(prompt[divergence.at]).size();
  const size_t first_cached = tokenizer.TokenBytes(divergence.cached[0]).size();
  return common > 0 && common >= std::max(first_own, first_cached) &&
         cached.compare(0, common, own, 0, common) == 0;
}

}  // namespace

Status ActiveRequest::TakeBegun(uint32_t vocab_size, TimeUs now) {
  const std::vector<BegunChoice> all = std::exchange(want.begun, {});
  KV_CHECK_EQ(all.size(), choices.size());
  for (const std::unique_ptr<Choice>& choice : choices) {
    const BegunChoice& begun = all[choice->index];
    Sequence& sequence = *choice->sequence;
    if (begun.finished) {
      sequence.Cancel();
      ++done;
      continue;
    }
    std::string text;
    for (const TokenId token : begun.tokens) {
      const bool exists = static_cast<uint32_t>(Index(token)) < vocab_size;
      if (exists) text += sequence.Append(token);
      // A token that the grammar forbids finishes a sequence too.
      if (!exists || sequence.finished()) {
        return InvalidArgument("choice {} cannot go on after the token {}", choice->index,
                               Index(token));
      }
    }
    if (text != begun.text) {
      return InvalidArgument("the tokens of choice {} spell another text here", choice->index);
    }
    // Another server has computed these tokens, so the choice enters the queue as a preempted one.
    if (!begun.tokens.empty()) choice->computed_before = choice->known_tokens() - 1;
  }
  if (done == choices.size()) return InvalidArgument("all choices are finished");
  siblings_started = is_continued = true;
  admitted_at = first_token_at = now;
  return OkStatus();
}

WaitReason ActiveRequest::WaitsFor() const {
  WaitReason first = WaitReason::kNone;
  for (const std::unique_ptr<Choice>& choice : choices) {
    const ChoiceState state = choice->state();
    if (IsInBatch(state) && choice->waits_for == WaitReason::kNone) return WaitReason::kNone;
    if (first != WaitReason::kNone || state == ChoiceState::kDone) continue;
    const bool has_given_way =
        state == ChoiceState::kSuspended || (choice->is_backlog() && choice->yielded_tokens > 0);
    first = has_given_way ? WaitReason::kTurn : choice->waits_for;
  }
  return first;
}

const RequestSummary& ActiveRequest::Summarize(const Tokenizer& tokenizer, TimeUs now) {
  const TimeUs admitted = admitted_at < 0 ? now : admitted_at;
  const TimeUs first_token = first_token_at < 0 ? now : first_token_at;
  summary.queue_us = admitted - submitted_at;
  summary.prefill_us = std::max<TimeUs>(0, first_token - admitted);
  summary.decode_us = std::max<TimeUs>(0, now - first_token);
  if (divergence.has_value()) {
    summary.diverged_at = divergence->at;
    summary.diverged_by_retokenization = ContinuesWithSameText(
        tokenizer, choices[0]->sequence->known().first(summary.prompt_tokens), *divergence);
  }
  return summary;
}

}  // namespace kvasir
