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

// One of a request's `n` answers. It is the unit that is queued, admitted and preempted.
struct Choice {
  ActiveRequest* request = nullptr;
  uint32_t index = 0;
  std::unique_ptr<Sequence> sequence;

  // Admission.
  // Why the choice waits in this round of admissions. A running choice that waits gets no rows.
  WaitReason waits_for = WaitReason::kNone;
  // When it started ahead of a choice that lacked memory, and so became a passer; -1: it did not.
  TimeUs passed_at = -1;
  bool has_run = false;        // It has computed a token here.
  bool has_jobs_turn = false;  // See JobTurn.
  // Names of the full blocks of the known tokens, if it was preempted after it had generated some.
  std::vector<BlockHash> own_names;

  // Admission, while it waits.
  BlockHash awaited;             // The block in flight, in the state kAwaitingPrefix.
  TimeUs blocked_at = kNever;    // When it was first in line without fitting, for the first time.
  uint32_t missing_tokens = 0;   // The tokens that it must compute, as known when it began to wait.
  uint32_t computed_before = 0;  // Its computed tokens when it was preempted.
  uint32_t yielded_tokens = 0;   // The same, if it gave way for another's turn; otherwise 0.
  bool load_lacked_memory = false;  // One of its loads has already ended for lack of KV memory.

  // Admission, while it has a sequence.
  SequenceId kv{};
  uint32_t first_computed = 0;         // The first block that it did not find in the cache.
  int64_t rank = 0;                    // Its priority at admission, with ageing.
  int64_t inherited_rank = INT64_MAX;  // The best priority of the choices that await its blocks.
  // If not 0, the choice pauses when it has computed so many tokens, and asks the stores again.
  // This is the end of a hole (engine/stores/store_loader.h).
  uint32_t pause_at = 0;
  uint32_t paused_at = 0;        // The block of its latest pause, be it planned or past.
  uint32_t place_in_key = 0;     // How many running choices of its key rank before it.
  uint32_t place_in_client = 0;  // How many running choices of its client do.
  bool holds_up_chat = false;    // A chat waits for its blocks or its memory.
  bool was_suspended = false;    // It has been suspended since its sequence was opened.

  // Saving.
  StoredPart stored = StoredPart::kUnknown;
  TimeUs started_at = 0;
  uint32_t listed_blocks = 0;  // StoreSaver has considered so many of its first blocks.
  // These three limit what a flex request saves (engine/stores/store_saver.h).
  uint32_t marked_blocks = 0;   // So many of its first blocks go to all stores.
  uint32_t shared_blocks = 0;   // So many go to the stores without a budget for jobs.
  bool feeds_host = false;      // See StoreSaver::FeedHost.
  uint32_t skipped_stores = 0;  // One bit for each store that gets no blocks beyond those.

  ChoiceImages images;  // ImageSupply.

  // Planning.
  bool planned = false;       // It has rows in the current plan, and cannot be preempted.
  bool is_deferred = false;   // See JobTime.
  uint32_t passed_steps = 0;  // The steps without rows for it, while it is the oldest prompt.
  uint32_t passed_rows = 0;   // By how many rows other prompts have passed it (PromptOrder).
  std::unique_ptr<Drafter> drafter;  // Created when the running choice first needs draft tokens.
  // The last known token and the draft tokens after it, if the current plan has any.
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
  // How many tokens beyond a block's end must be computed before a store can have all of it. A
  // block with staged keys gets its name one token late. The state of a recurrent layer also
  // reaches the block's end one token late.
  static uint32_t BorderLag(const KvLayout& layout) {
    return layout.staged() || layout.has_states() ? 1 : 0;
  }
  // How many of `computed` tokens lie beyond the last border. A border is a point at which a store
  // can have all the KV of a sequence, so a choice that gives way runs on until this is 0.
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
  bool siblings_started = false;           // The choices after choice 0 have been forked or queued.
  bool is_continued = false;               // It continues answers that another server has begun.
  // The request no longer gives up its memory in turns, because that has cost it KV, or because no
  // store confirmed its save. Otherwise two long prompts could evict each other from a small store
  // without end.
  bool keeps_memory = false;
  bool has_failed_to_save = false;           // No store confirmed its KV when it was to give way.
  WaitReason told_wait = WaitReason::kNone;  // The reason that was last reported to its stream.
  uint32_t scored = 0;                       // So many rows of the prompt have given their results.
  std::vector<RowScore> block_scores;        // The scores of the block that is not yet complete.
  VectorPool pool;
  PrefillPace pace;
  std::optional<RequestEnd> ending;  // Cancelled or shut down: ends at the next Plan.
  RequestSummary summary;

  bool has_failed() const { return ending == RequestEnd::kNotFinite; }
  uint32_t uncached_tokens() const { return summary.prompt_tokens - summary.cached_tokens; }
  // Appends the tokens that another server has generated (want.begun). Each choice is then either
  // finished, or in the same state as after a preemption.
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
          lacks_scores ? request->scored : UINT32_MAX,
          /*is_cleared=*/want.generation.has_ended()};
}

inline uint32_t Choice::given_max_tokens() const {
  return request->want.length_given ? sequence->max_tokens() : 0;
}

// A cached token has no row in a step, and so gives no result. PromptScores remembers scores, but
// nothing remembers hidden states, so a request that pools all of them cannot reuse KV.
inline bool Choice::reuses() const {
  return request->want.scores() || !request->want.needs_every_row();
}

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_ACTIVE_REQUEST_H_
