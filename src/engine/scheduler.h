// Scheduler: which tokens of which sequences the next step computes.
//
// Continuous batching by Plan -> act -> Commit: Plan() decides and returns a value, the caller runs
// the model on it, Commit() takes the chosen tokens. No I/O, no clock (time is an argument), no
// locks: the same calls give the same decisions, so that tests and simulations can replay them.
//
// There is no prefill phase and no decode phase: a sequence has known tokens and computed ones, and
// each step computes some of the missing ones. The rules (docs/SCHEDULING.md has the reasons):
//
// - Requests are admitted by priority (lower first), then by the fewest running sequences of their
//   tenant, then by arrival. Waiting improves the priority by one per ageing_us, up to the best
//   that waits or runs.
// - A request whose next block is being computed by a running sequence waits for that block. It
//   holds no memory meanwhile, and others may overtake it.
// - A request whose KV a store has waits while it is loaded, if that is expected to be faster than
//   computing it (engine/store_client.h).
// - A request that does not fit the KV memory holds up those behind it.
// - If a place or memory is missing, the running sequence that ranks last is preempted. A new
//   request preempts only sequences of worse priority. What a preempted sequence computed stays
//   cached, and it returns to its old place in the queue.
// - A sequence that was admitted by ageing keeps the better rank.
// - In each step, sequences that need only their next token go first, with one row each. The other
//   rows go to the shortest remaining prompt first, but a prompt that has waited longer than
//   prefill_ageing_us goes before the others.
// - While streams run, step_target_us and the time of a step without prompts limit the time for
//   prompts. If prefill_chunk is set, it limits their rows instead.
// - A step without prompts may verify guessed tokens (engine/speculation.h). A stream then gets
//   several tokens in one step, with the same text. Guesses never preempt a sequence.
// - Tokens that a grammar leaves no choice about are appended without logits. The next step computes
//   their rows together with the last one, like those of a prompt.
// - Choice 0 reads the prompt, and the other choices are forked from it. Those that find no place
//   wait in the queue.
//
// Invariant: every submitted request ends exactly once, by Plan or by Commit.
// Thread: engine thread. Steady decoding allocates nothing but the events' text.
// Source: Yu et al. 2022 (Orca); Kwon et al. 2023 (PagedAttention); Agrawal et al. 2024
// (Sarathi-Serve).
#ifndef KVASIR_ENGINE_SCHEDULER_H_
#define KVASIR_ENGINE_SCHEDULER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "engine/request.h"
#include "engine/speculation.h"
#include "engine/step_cost.h"
#include "engine/store_client.h"
#include "kv/kv_cache.h"
#include "model/batch.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

struct SchedulerOptions {
  uint32_t max_batch = 32;          // Running sequences.
  uint32_t max_batch_tokens = 512;  // Rows a step.
  uint32_t max_logits_rows = 64;    // As the runner's.
  uint32_t max_queue = 512;         // Waiting sequences; beyond that Submit refuses.
  uint32_t prefill_chunk = 0;       // Prompt rows in a step with running streams; 0: by time.
  TimeUs step_target_us = 80'000;   // For prefill_chunk 0.
  TimeUs ageing_us = 5'000'000;     // Waiting this long is worth one level of priority.
  TimeUs prefill_ageing_us = 1'000'000;
  TimeUs batch_wait_us = 0;  // When nothing runs: wait this long for more requests.
  Speculation speculate = Speculation::kOff;
};

// How many steps had how many rows of a kind.
struct RowHistogram {
  // Upper bounds, inclusive; the last count is of steps above all of them.
  static constexpr std::array<uint32_t, 13> kBounds = {0,  1,   2,   4,   8,    16,  32,
                                                       64, 128, 256, 512, 1024, 2048};
  std::array<uint64_t, kBounds.size() + 1> counts{};
  uint64_t steps = 0;
  uint64_t rows = 0;
  uint32_t max = 0;

  void Add(uint32_t step_rows);
};

// Totals since construction, and gauges of the moment.
struct SchedulerCounters {
  uint64_t submitted = 0;
  uint64_t refused = 0;  // The queue was full.
  uint64_t finished = 0;
  uint64_t cancelled = 0;
  uint64_t timed_out = 0;
  uint64_t preemptions = 0;
  uint64_t recomputed_tokens = 0;      // Tokens computed again after a preemption.
  uint64_t dedupe_waits = 0;           // Requests that waited for another one's blocks.
  uint64_t prompt_tokens = 0;          // Summed over admitted requests.
  uint64_t cached_tokens = 0;          // Part of prompt_tokens: found in the cache.
  StoredTokens stored_tokens;          // Part of cached_tokens: loaded from a store.
  uint64_t computed_tokens = 0;        // Rows of all steps.
  uint64_t draft_tokens = 0;           // The guesses among those tokens,
  uint64_t accepted_draft_tokens = 0;  // and how many of them were right.
  uint64_t generated_tokens = 0;
  uint64_t forced_tokens = 0;  // Part of generated_tokens: nothing else was allowed.
  uint64_t steps = 0;
  RowHistogram step_rows;           // The number of rows in each step.
  RowHistogram prompt_rows_beside;  // Prompt rows in steps that also decode.
  uint32_t running = 0;
  uint32_t waiting = 0;
  TimeUs pending_us = 0;  // Predicted time to read all prompts that wait or are being read.
};

// A row of logits to choose a token from, for one choice of one request. Each guessed token adds a
// sample after that of the known tokens. Its result counts only if the samples before it chose
// exactly the tokens of `ahead`. If they did not, the caller may skip it (its SampledToken is not
// read).
struct PlannedSample {
  RequestId request{};
  uint32_t choice = 0;
  uint32_t logits_row = 0;
  const Sequence* sequence = nullptr;  // Chooses the token; valid until Commit.
  std::span<const TokenId> ahead;      // Guesses between the known tokens and this one.
  bool want_logprobs = false;
  uint32_t top_logprobs = 0;
  bool want_hidden = false;
};

// A row of logits from which the log-probability of a prompt token was asked for.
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
  // Carry these out first, also if the batch is empty.
  std::vector<KvCopy> copies;
  Batch batch;
  std::vector<PlannedMember> members;  // By batch sequence.
  std::vector<PlannedSample> samples;  // In batch order.
  std::vector<PlannedScore> scores;    // In batch order.
  uint32_t decode_rows = 0;            // Rows of sequences that were one token behind.
  uint32_t draft_rows = 0;             // Rows of guesses, which follow those.
  uint32_t prefill_rows = 0;           // All others.
  double decode_us = 0;                // Predicted time of the decode and draft rows alone.
  double prefill_work = 0;             // Predicted work of the prefill rows (StepCost).
  bool time_cuts_prompts = false;      // There were more prompt tokens, but no time for them.
};

// A result of running the plan: one for each entry of plan.samples and plan.scores.
struct SampledToken {
  TokenId token{};
  LogProbReport logprobs;
  std::vector<float> hidden = {};  // If wanted.
};

struct RequestEvent {
  RequestId request{};
  TokenEvent event;
};
struct RequestEnded {
  RequestId request{};
  RequestSummary summary;
};

// What Plan or Commit reports: first all events, then the requests that ended.
struct StepOutcome {
  std::vector<RequestEvent> events;
  std::vector<RequestEnded> ended;

  void Clear() {
    events.clear();
    ended.clear();
  }
};

class Scheduler {
 public:
  // All referenced objects must outlive it; `stores` may be nullptr. REQUIRES: kv was made for
  // max_batch sequences beside those of `stores`.
  Scheduler(const SchedulerOptions& options, const StepCost::Options& cost, KvCache& kv,
            const Tokenizer& tokenizer, uint32_t vocab_size, StoreClient* stores = nullptr);
  ~Scheduler();

  // Takes a request into the queue. kInvalidArgument as Sequence::Create, or if the KV memory or
  // the queue could never hold it; kResourceExhausted if the queue is too full with other requests.
  // Then nothing has changed. REQUIRES: a new id; request.names are those of its prompt.
  Status Submit(GenerateRequest request, TimeUs now);

  // Ends a request at the next Plan; unknown and ended ids are ignored.
  void Cancel(RequestId id);
  // Ends all requests.
  void CancelAll(RequestEnd end);

  // Decides the next step. The batch is empty if there is nothing to do, or if the scheduler waits
  // for more requests until NextWakeUp(). `outcome` gets the requests that ended meanwhile. The
  // plan is valid until the next call.
  const StepPlan& Plan(TimeUs now, StepOutcome* outcome);

  // Takes the step's results: tokens[i] belongs to plan.samples[i], scores[i] to plan.scores[i].
  // `elapsed_us` is the time that running the plan took. REQUIRES: the last Plan's batch was run.
  void Commit(std::span<const SampledToken> tokens, std::span<const SampledToken> scores,
              TimeUs now, TimeUs elapsed_us, StepOutcome* outcome);

  bool idle() const { return requests_.empty(); }
  // When an idle caller must call Plan again at the latest: the earliest deadline, or the end of
  // the wait for more requests.
  TimeUs NextWakeUp() const;

  const SchedulerCounters& counters() const { return counters_; }
  const StepCost& cost() const { return cost_; }

  // Stops the process at the first broken rule. O(everything): for tests.
  void CheckInvariants() const;

 private:
  struct Request;
  struct Choice;
  enum class State : uint8_t;

  Status CheckPlaces(const GenerateRequest& request);
  void ExpireRequests(TimeUs now, StepOutcome* outcome);
  void Admit(TimeUs now);
  Choice* NextInLine(TimeUs now);
  bool WaitsForAnother(Choice& choice);
  bool HasPlace(const Choice& choice) const;
  bool WaitsForStores(Choice& choice, TimeUs now);
  void EndRestore(Choice& choice);
  bool TryStart(Choice& choice, TimeUs now);
  bool FitsNow();
  int64_t QueuePriority(const Choice& choice, TimeUs now, int64_t best) const;
  int64_t BestPriority() const;
  void NoteDivergence(Request& request, const KvPrompt& prompt) const;
  void RegisterInFlight(Choice& choice);
  void ForgetInFlight(Choice& choice, size_t begin, size_t end);
  void InheritPriorities(TimeUs now);
  Choice* WorstRunning() const;
  bool RanksBefore(const Choice& a, const Choice& b) const;
  void Save(const Choice& choice);
  void Preempt(Choice& choice);
  void PlanRows(TimeUs now);
  double PredictStreams() const;
  TimeUs PredictPrompts() const;
  void PlanPrefill();
  uint32_t LogitsRowsLeft() const;
  bool ReserveFor(Choice& choice, uint32_t rows);
  void PlanDrafts();
  void AddToBatch(Choice& choice, uint32_t rows, uint32_t draft_rows);
  void CountPlaces();
  void AddSample(const Choice& choice, uint32_t logits_row, uint32_t ahead);
  size_t StartSiblings(Choice& stem, std::span<const SampledToken> tokens, size_t* next_sample,
                       TimeUs now, StepOutcome* outcome);
  size_t CountSamples(const Choice& choice, size_t first) const;
  uint32_t TakeSamples(Choice& choice, std::span<const SampledToken> tokens, TimeUs now,
                       StepOutcome* outcome);
  void Append(Choice& choice, const SampledToken& sampled, TimeUs now, StepOutcome* outcome);
  void AppendForced(Choice& choice, TimeUs now, StepOutcome* outcome);
  void EndIfFinished(Choice& choice, TimeUs now, StepOutcome* outcome);
  void StopRunning(Choice& choice);
  void EndRequest(Request& request, RequestEnd end, TimeUs now, StepOutcome* outcome);

  SchedulerOptions options_;
  KvCache& kv_;
  const Tokenizer& tokenizer_;
  StoreClient* stores_;
  uint32_t vocab_size_;
  StepCost cost_;
  std::unordered_map<RequestId, std::unique_ptr<Request>> requests_;
  std::vector<Choice*> queue_;    // Unordered; NextInLine picks.
  std::vector<Choice*> running_;  // In order of admission.
  std::vector<Choice*> decode_;   // This and the next three are scratch for PlanRows.
  std::vector<Choice*> prefill_;
  std::vector<Choice*> drafting_;  // By entry of drafts_.
  std::vector<Draft> drafts_;
  std::vector<Choice*> planned_;   // By batch sequence.
  std::vector<KvDemand> demands_;  // Scratch of FitsNow.
  std::vector<uint32_t> tenant_running_;
  struct HashOfBlock {
    size_t operator()(const BlockHash& hash) const;
  };
  std::unordered_map<BlockHash, Choice*, HashOfBlock> in_flight_;  // Which choice computes a block.
  uint64_t next_arrival_ = 0;
  std::vector<RequestId> ending_;      // Cancelled since the last Plan.
  TimeUs earliest_deadline_ = kNever;  // Not later than any request's.
  TimeUs wait_until_ = kNever;         // Admission waits for more requests; kNever: it does not.
  uint32_t planned_forks_ = 0;         // Siblings that Commit will add to running_.
  std::vector<KvCopy> fork_copies_;    // Copies for the forks since the last Plan.
  StepPlan plan_;
  SchedulerCounters counters_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_H_
