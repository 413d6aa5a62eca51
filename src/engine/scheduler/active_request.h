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
#include "engine/scheduler/prefill_pace.h"
#include "engine/scheduler/sequence.h"
#include "kv/kv_cache.h"
#include "model/vector_pool.h"
#include "request/request.h"

namespace kvasir {

struct ActiveRequest;
struct Party;
struct StoreProbe;

struct Choice {
  enum class State : uint8_t {
    kBehindStem,  // Choice 1.. of a prompt that choice 0, the stem, has not finished reading.
    kQueued,      // It holds no KV, unless it is suspended.
    kRunning,     // It has an open KvCache sequence.
    kDone,
  };

  ActiveRequest* request = nullptr;
  uint32_t index = 0;
  std::unique_ptr<Sequence> sequence;

  // Admission.
  State state = State::kBehindStem;
  // Names of the full blocks of the known tokens, if it was preempted after it had generated some.
  std::vector<BlockHash> own_names;
  std::optional<BlockHash> awaited;  // While queued: a block that is in flight for another choice.
  bool waits_for_stores = false;     // While queued: they are asked, or load its KV.
  bool short_of_memory = false;      // While queued: it asks the stores only once it fits.
  uint32_t computed_before = 0;      // While queued: its computed tokens when it was preempted.
  SequenceId kv{};                   // While running, like the next three.
  uint32_t first_computed = 0;       // Its own blocks begin here.
  int64_t rank = 0;                  // Its priority at admission, with ageing.
  int64_t inherited_rank = INT64_MAX;  // The best of those that wait for its blocks.
  uint32_t pause_at = 0;   // While running: with so many tokens computed, it asks the stores again.
  uint32_t paused_at = 0;  // The block at which it last did so.
  bool has_run = false;    // It has computed a token here.
  bool suspended = false;  // While queued: it has given up only its place, and `kv` is still open.
  bool keeps_memory = false;     // While suspended: others start only if all can run to their ends.
  bool is_passed = false;        // While queued: it cannot start in this round of admissions.
  bool has_overtaken = false;    // While queued: it loads its KV before a choice that does not fit.
  bool yields = false;           // While running: it is to give way at its next block border.
  uint32_t place_in_key = 0;     // While running: so many of its key's choices rank before it,
  uint32_t place_in_client = 0;  // and so many of its client's.

  // Saving.
  std::shared_ptr<StoreProbe> probe;
  TimeUs started_at = 0;
  uint32_t listed_blocks = 0;

  ChoiceImages images;  // ImageSupply.

  // Planning.
  bool planned = false;              // It has rows in the current plan, and cannot be preempted.
  std::unique_ptr<Drafter> drafter;  // While running, once it was asked for guesses.
  // The last known token and the guesses after it, if the current plan has any.
  std::array<TokenId, kMaxDraftTokens + 1> draft_rows{};

  bool waits() const { return awaited.has_value() || waits_for_stores; }
  int64_t effective_rank() const { return std::min(rank, inherited_rank); }
  uint32_t known_tokens() const { return static_cast<uint32_t>(sequence->known().size()); }
  uint32_t remaining(const KvCache& cache) const { return known_tokens() - cache.computed(kv); }
  // Whether it lacks only its next token. A prompt may end in an image, whose rows must come first.
  bool is_stream(const KvCache& cache) const {
    return remaining(cache) == 1 && images.ReadyRows(known_tokens() - 1, 1) == 1;
  }
  // The computed tokens after the last block that a store can have. A staged block gets its name
  // one token later, and so does a recurrent layer reach the block's end.
  static uint32_t BeyondBorder(const KvLayout& layout, uint32_t computed) {
    const uint32_t lag = layout.staged() || layout.has_states() ? 1 : 0;
    return (computed - std::min(computed, lag)) % layout.block_tokens;
  }
  KvPrompt prompt() const;  // The known tokens and the names of their blocks.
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
  bool keeps_memory = false;  // It has lost KV, and gives up its memory for no further turn.
  size_t scored = 0;          // Prompt positions before this one have given their results.
  VectorPool pool;
  PrefillPace pace;
  std::optional<RequestEnd> ending;  // Cancelled or shut down: ends at the next Plan.
  RequestSummary summary;

  // Appends the tokens of want.begun, which leaves the choices as a preemption does.
  // kInvalidArgument if they do not fit the request.
  Status TakeBegun(uint32_t vocab_size, TimeUs now);
  // Fills in the times and the divergence of `summary`, and returns it.
  const RequestSummary& Summarize(const Tokenizer& tokenizer, TimeUs now);
};

inline KvPrompt Choice::prompt() const {
  const GenerateRequest& want = request->want;
  return {want.root,          sequence->known(), own_names.empty() ? want.names : own_names,
          want.prompt.places, want.marks,        /*counted=*/!want.background};
}

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_ACTIVE_REQUEST_H_
