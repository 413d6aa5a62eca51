// StepPlanner: which rows of the running choices the next step computes.
//
// The rules (docs/dev/SCHEDULING.md has the reasons):
//
// - Streams, which are choices that need only their next token, go first with one row each. The
//   other rows go to the prompts, in the order of PromptOrder.
// - Once a step gives a cache hit its first token, only other hits join it.
// - While a store delivers KV, the steps pause (LoadPause), or are short.
// - Beside chats, a job gets a tenth of the time (JobTime), and the arithmetic that streams leave idle.
// - A step computes one piece (prefill chunk) of the waiting prompts. Its size weighs the overhead
//   of more steps against the waiting that a long step causes.
// - Beside a long prompt, the step is paced, so that the streams keep a steady rate: step_target_us
//   and the time of a step without prompts limit the time for prefill.
// - If prefill_chunk is set, it limits the prompt rows beside streams instead of both.
// - Without streams, a step may have long_step_tokens rows, as far as time and KV memory allow.
// - A new request must wait for the running step, so that is as short as step_length.h allows.
// - A prompt stops at an image that lacks its embeddings. If those must be encoded, a piece of that
//   work takes the place of the step's prompt rows, and counts like them in these rules.
// - With whole_images, no step ends inside an image. It may exceed all of these limits for that.
// - A step without prompts may verify draft tokens (engine/draft/speculation.h). A stream then gets
//   several tokens in one step, with the same text. Draft tokens never preempt a choice.
// - A background request gets short steps, because a client's request may have to wait for one.
//
// Thread: engine thread. A step of streams alone allocates nothing.
// Source: Agrawal et al. 2024 (Sarathi-Serve).
#ifndef KVASIR_ENGINE_SCHEDULER_STEP_PLANNER_H_
#define KVASIR_ENGINE_SCHEDULER_STEP_PLANNER_H_

#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "engine/draft/response_tables.h"
#include "engine/draft/speculation.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/admission.h"
#include "engine/scheduler/job_share.h"
#include "engine/scheduler/load_pause.h"
#include "engine/scheduler/prompt_order.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/scheduler/step_cost.h"
#include "engine/scheduler/step_plan.h"
#include "engine/stores/store_loader.h"
#include "kv/kv_cache.h"

namespace kvasir {

class StepPlanner {
 public:
  // All references must outlive it.
  StepPlanner(const SchedulerOptions& options, KvCache& kv, StepCost& cost, Admission& admission,
              const StoreLoader& loader, const ResponseTables& responses, StepPlan& plan);

  // Fills the batch of the plan, and reserves its blocks. If memory is short, Admission frees some.
  // REQUIRES: the batch is empty, and Admit has just been called.
  // `awaits_save`: a choice that gives way is saving its KV.
  void Plan(bool awaits_save, TimeUs now);
  // Improves the predictions by the time that the planned step took.
  void Learn(TimeUs elapsed_us);

  // The most rows that a step computes of a running background request.
  uint32_t BackgroundRows(const Choice& choice) const;

  std::span<Choice* const> planned() const { return planned_; }  // By batch sequence.
  TimeUs paused_us() const { return pause_.paused_us(); }

 private:
  bool PauseForStores(bool awaits_save, TimeUs now);
  void PlanRows();
  bool ReserveFor(const Choice& choice, uint32_t rows);
  void ChooseStreams();
  void ProposeDrafts();
  uint32_t ReserveDrafts(const Choice& choice, uint32_t count);
  void AddStreams();
  double BatchWork() const;
  double PredictStreams() const;
  void ListPrompts();
  uint32_t LongPromptRows() const;
  bool KeepsPaceBeside(const Choice& prompt, uint32_t long_rows) const;
  double PaceBudgetUs() const;
  double PieceRows() const;
  uint32_t RowsInPiece(uint32_t rows, uint32_t remaining, double piece_rows) const;
  uint32_t CutAtImages(const Choice& choice, uint32_t rows) const;
  double EncoderUs(const Choice& choice, double piece_rows, bool is_paced) const;
  bool PlanEncoder(const Choice& choice, double encoder_us);
  uint32_t MaxStepRows();
  void PlanPrefill();
  uint32_t ReadyRows(const Choice& choice) const;
  uint32_t AddPrompt(Choice& choice, uint32_t rows);
  double PlannedUs() const;
  double JobStepUs() const;
  double IdleUs() const;
  bool PlanJob(double credit_us);
  void AddJobStream(Choice& row);
  uint32_t LogitsRowsLeft() const;
  void AddToBatch(Choice& choice, uint32_t rows, uint32_t draft_rows);
  void AddSample(const Choice& choice, uint32_t logits_row, uint32_t ahead);

  const SchedulerOptions options_;
  KvCache& kv_;
  StepCost& cost_;
  Admission& admission_;
  const StoreLoader& loader_;
  const ResponseTables& responses_;
  StepPlan& plan_;
  PromptOrder order_;
  JobTime job_time_;
  LoadPause pause_;
  std::vector<Choice*> decode_;    // The streams of this step, without deferred ones.
  std::vector<Choice*> prefill_;   // Likewise the prompts, in the order in which they get rows.
  std::vector<Choice*> drafting_;  // The stream of each entry of drafts_.
  std::vector<Draft> drafts_;
  std::vector<Choice*> planned_;
  std::vector<Choice*> stalled_;  // They have found no memory for a row.
  uint32_t planned_forks_ = 0;    // Siblings that Commit will start.
  uint32_t logits_rows_ = 0;      // Those of the batch so far.
  bool is_longest_step_ = false;  // RowsWithinLongestStep has cut a prompt.
  bool answers_hit_ = false;      // The step gives a cache hit its first token.
  bool is_loading_ = false;       // A store is sending KV, and needs its next requests soon.
  uint64_t step_count_ = 0;       // Counts the steps of streams whose idle time a job may use.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_STEP_PLANNER_H_
