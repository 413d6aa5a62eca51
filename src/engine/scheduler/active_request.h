// ActiveRequest and Choice: the scheduler's records of an accepted request and of each of its answers.
//
// Scheduler owns them. Admission, StepPlanner and StoreLoader keep pointers to choices, and each
// group of fields below is written by one of them.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_ACTIVE_REQUEST_H_
#define KVASIR_ENGINE_SCHEDULER_ACTIVE_REQUEST_H_

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "engine/draft/speculation.h"
#include "engine/images/choice_images.h"
#include "engine/scheduler/choice_state.h"
#include "engine/scheduler/prefill_pace.h"
#include "engine/scheduler/sequence.h"
#include "kv/kv_cache.h"
#include "model/vector_pool.h"
#include "request/request.h"

namespace kvasir {

struct ActiveRequest;
struct Party;

struct Choice {
  ActiveRequest* request = nullptr;
  uint32_t index = 0;
  std::unique_ptr<Sequence> sequence;

  // Admission.
  WaitReason waits_for = WaitReason::kNone;  // In this round. A running choice then gets no rows.
  TimeUs passed_at = -1;  // When it started before a choice that lacked memory; -1: it did not.
  bool has_run = false;   // It has computed a token here.
  bool has_jobs_turn = false;  // See JobTurn.
  // Names of the full blocks of the known tokens, if it was preempted after it had generated some.
  std::vector<BlockHash> own_names;

  // Admission, while it waits.
  BlockHash awaited;             // The block in flight, in the state kAwaitingPrefix.
  TimeUs blocked_at = kNever;    // When it was first in line without fitting, for the first time.
  uint32_t missing_tokens = 0;   // Those that it will compute, as known when it began to wait.
  uint32_t computed_before = 0;  // Its computed tokens when it was preempted.
  uint32_t yielded_tokens = 0;   // The same, if that was for another's turn; otherwise 0.
  bool load_lacked_memory = false;

  // Admission, while it has a sequence.
  SequenceId kv{};
  uint32_t first_computed = 0;         // Its own blocks begin here.
  int64_t rank = 0;                    // Its priority at admission, with ageing.
  int64_t inherited_rank = INT64_MAX;  // The best of those that wait for its blocks.
  uint32_t pause_at = 0;               // With so many tokens computed, it asks the stores again.
  uint32_t paused_at = 0;              // The block at which it last did so.
  uint32_t place_in_key = 0;           // So many of its key's choices rank before it,
  uint32_t place_in_client = 0;        // and so many of its client's.
  bool holds_up_chat = false;          // A chat waits for its blocks or its memory.
  bool was_suspended = false;

  // Saving.
  StoredPart stored = StoredPart::kUnknown;
  TimeUs started_at = 0;
  uint32_t listed_blocks = 0;
  uint32_t marked_blocks = 0;   // So many go to all stores,
  uint32_t shared_blocks = 0;   // and so many to those without a budget for jobs.
  uint32_t skipped_stores = 0;  // One bit for each store that gets no more of the others.

  ChoiceImages images;  // ImageSupply.

  // Planning.
  bool planned = false;              // It has rows in the current plan, and cannot be preempted.
  bool is_deferred = false;          // See JobTime.
  uint32_t passed_steps = 0;         // As the oldest prompt: the steps since its last rows.
  uint32_t passed_rows = 0;          // The lead of the prompts that have passed it.
  std::unique_ptr<Drafter> drafter;  // While running, once it was asked for guesses.
  // The last known token and the guesses after it, if the current plan has any.
  std::array<TokenId, kMaxDraftTokens + 1> draft_rows{};

  ChoiceState state() const { return state_; }
  // Whether its prefill is still to come, with no help from a store or another choice in sight.
  bool is_backlog() const {
    return state_ == ChoiceState::kQueued || state_ == ChoiceState::kPreempted;
  }
  int64_t effective_rank() const { return std::min(rank, inherited_rank); }
  uint32_t known_tokens() const { return static_cast<uint32_t>(sequence->known().size()); }
  uint32_t remaining(const KvCache& cache) const { return known_tokens() - cache.computed(kv); }
  // Whether it lacks only its next token. A prompt may end in an image, whose rows must come first.
  bool is_stream(const KvCache& cache) const {
    return remaining(cache) == 1 && images.ReadyRows(known_tokens() - 1, 1) == 1;
  }
  // A staged block gets its name one token later, and so does a recurrent layer reach the block's end.
  static uint32_t BorderLag(const KvLayout& layout) {
    return layout.staged() || layout.has_states() ? 1 : 0;
  }
  // The computed tokens after the last border at which a store can have all of a sequence.
  static uint32_t BeyondBorder(const KvLayout& layout, uint32_t computed) {
    return (computed - std::min(computed, BorderLag(layout))) % layout.block_tokens;
  }
  // These three are the arguments of KvCache::Open.
  KvPrompt prompt() const;  // The known tokens and the names of their blocks.
  uint32_t given_max_tokens() const;
  bool reuses() const;

 private:
  friend class ChoiceLists;
  ChoiceState state_ = ChoiceState::kBehindStem;
};

// The log-probability of the prompt token that follows a row.
struct RowScore {
  TokenId next{};
  LogProbReport logprobs;
};

struct ActiveRequest {
  GenerateRequest want;  // Without its prompt's tokens, which the sequences have.
  std::vector<std::unique_ptr<Choice>> choices;
  Party* party = nullptr;  // Its client (turns.h).
  uint64_t arrival = 0;    // Order of submission.
  TimeUs submitted_at = 0;
  TimeUs admitted_at = -1;  // When choice 0 was admitted; -1: not yet.
  TimeUs first_token_at = -1;
  std::optional<KvDivergence> divergence;  // Where the prompt left the cached text at admission.
  uint32_t done = 0;                       // Choices with a finish reason.
  bool siblings_started = false;
  bool is_continued = false;  // It has taken begun choices.
  bool keeps_memory = false;  // Giving way has cost it KV, or a store has failed it then.
  bool has_failed_to_save = false;
  WaitReason told_wait = WaitReason::kNone;  // The last one that its stream got.
  uint32_t scored = 0;                       // So many rows of the prompt have given their results.
  std::vector<RowScore> block_scores;        // The scores of those that fill no block yet.
  VectorPool pool;
  PrefillPace pace;
  std::optional<RequestEnd> ending;  // Cancelled or shut down: ends at the next Plan.
  RequestSummary summary;

  bool has_failed() const { return ending == RequestEnd::kNotFinite; }
  uint32_t uncached_tokens() const { return summary.prompt_tokens - summary.cached_tokens; }
  // Appends the tokens of want.begun, which leaves the choices finished, or as a preemption does.
  // kInvalidArgument if they do not fit the request.
  Status TakeBegun(uint32_t vocab_size, TimeUs now);
  // kNone if one of its choices is being computed. Otherwise the reason of the first that waits.
  WaitReason WaitsFor() const;
  // Fills in the times and the divergence of `summary`, and returns it.
  const RequestSummary& Summarize(const Tokenizer& tokenizer, TimeUs now);
};

inline KvPrompt Choice::prompt() const {
  const GenerateRequest& want = request->want;
  const bool lacks_scores = want.scores() && request->scored + 1 < request->summary.prompt_tokens;
  return {want.root,
          sequence->known(),
          own_names.empty() ? want.names : own_names,
          want.prompt.places,
          want.marks,
          /*counted=*/!want.background,
          lacks_scores ? request->scored : UINT32_MAX};
}

inline uint32_t Choice::given_max_tokens() const {
  return request->want.length_given ? sequence->max_tokens() : 0;
}

// Hidden states are not remembered, as scores are.
inline bool Choice::reuses() const {
  return request->want.scores() || !request->want.needs_every_row();
}

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_ACTIVE_REQUEST_H_
