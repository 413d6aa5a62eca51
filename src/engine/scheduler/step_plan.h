// The values that pass between the scheduler and the engine in each step: the plan, the tokens
// that running it gave, and the events for the clients.
#ifndef KVASIR_ENGINE_SCHEDULER_STEP_PLAN_H_
#define KVASIR_ENGINE_SCHEDULER_STEP_PLAN_H_

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/ids.h"
#include "engine/images/choice_images.h"
#include "engine/scheduler/sequence.h"
#include "engine/stores/store_commands.h"
#include "kv/kv_view.h"
#include "model/batch.h"
#include "request/request.h"

namespace kvasir {

// A row of logits to choose a token from, for one choice of one request. Each draft token adds a
// sample after that of the known tokens. Its result counts only if the samples before it chose
// exactly the tokens of `ahead`. If they did not, the caller may skip it (its SampledToken is not
// read).
struct PlannedSample {
  RequestId request{};
  uint32_t choice = 0;
  uint32_t logits_row = 0;
  const Sequence* sequence = nullptr;  // Chooses the token; valid until Commit.
  std::span<const TokenId> ahead;      // Draft tokens between the known tokens and this one.
  bool want_logprobs = false;
  uint32_t top_logprobs = 0;
};

// A row of the prompt that has a result: the log-probability of the next token, or its hidden state.
struct PlannedScore {
  RequestId request{};
  uint32_t logits_row = 0;
  TokenId next{};  // The prompt token that follows that row.
  uint32_t top_logprobs = 0;
  bool want_hidden = false;
};

// The request and choice that a sequence of the batch belongs to.
struct PlannedMember {
  RequestId request{};
  uint32_t choice = 0;
};

struct StepPlan {
  // Carry these two out first and in this order, also if the batch is empty.
  StoreCommands stores;
  std::vector<KvCopy> copies;

  // The vision encoder works on this unit of an image for about `encoder_us`, in place of prompt
  // rows. It does so even if the batch is empty.
  std::weak_ptr<UnitRows> encoded;
  double encoder_us = 0;

  Batch batch;
  std::vector<PlannedMember> members;  // By batch sequence.
  std::vector<PlannedSample> samples;  // In batch order.
  std::vector<PlannedScore> scores;    // In batch order.
  uint32_t decode_rows = 0;            // Rows of sequences that were one token behind.
  uint32_t draft_rows = 0;             // Rows of draft tokens, which follow those.
  uint32_t prefill_rows = 0;           // All others.
  double decode_us = 0;                // Predicted time of the decode and draft rows alone.
  double prefill_work = 0;             // Predicted work of the prefill rows (StepCost).
  bool time_cuts_prompts = false;      // There were more prompt tokens, but no time for them.

  // Keeps the memory of the lists, so that a steady step allocates nothing.
  void Clear() {
    stores.Clear();
    copies.clear();
    encoded.reset();
    batch.sequences.clear();
    members.clear();
    samples.clear();
    scores.clear();
    decode_rows = draft_rows = prefill_rows = 0;
    encoder_us = decode_us = prefill_work = 0;
    time_cuts_prompts = false;
  }
};

// A result of running the plan: one for each entry of plan.samples and plan.scores.
struct SampledToken {
  TokenId token{};
  LogProbReport logprobs;
  std::vector<float> hidden = {};  // In place of both, for a score with want_hidden.
  bool is_finite = true;           // False if the largest logit or any of `hidden` is not finite.
};

struct RequestEvent {
  RequestId request{};
  TokenEvent event;
};
struct RequestProgress {
  RequestId request{};
  PromptProgress progress;
};
struct RequestWait {
  RequestId request{};
  WaitReason reason{};
};
struct RequestEnded {
  RequestId request{};
  RequestSummary summary;
};

// What Plan or Commit reports: first progress, then all events, then the requests that ended.
struct StepOutcome {
  std::vector<RequestWait> waits;  // The requests whose reason to wait has changed, in no order.
  std::vector<RequestProgress> progress;
  std::vector<RequestEvent> events;
  std::vector<RequestEnded> ended;

  void Clear() {
    waits.clear();
    progress.clear();
    events.clear();
    ended.clear();
  }
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_STEP_PLAN_H_
