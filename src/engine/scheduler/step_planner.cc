#include "engine/scheduler/step_planner.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/check.h"
#include "engine/scheduler/precedence.h"
#include "engine/scheduler/step_length.h"

namespace kvasir {
namespace {

// The bounds of a piece, in overheads of its step. With the lower one the overhead delays a first
// token by an eighth. Beyond the upper one a larger piece gains little, and streams wait for it.
// sim/default_plan_test.cc judges them.
constexpr double kLeastOverheads = 8.0;
constexpr double kMostOverheads = 14.0;
// A long prompt has more rows than this, and so many times those of the streams' own prompts.
constexpr uint32_t kLeastLongRows = 256;
constexpr uint32_t kLongFactor = 4;

// While the streams keep their pace, the prompts' part of a step is at least this share of the streams' part.
constexpr double kLeastPromptShare = 0.5;
// A step beside streams reads at least this many prompt tokens, even if they are predicted to take too long.
constexpr uint32_t kMinPrefillRows = 2;
constexpr double kBackgroundStepUs = 50'000;
// A job leaves one of so many steps to the streams alone, so that their time stays measured.
constexpr uint64_t kStepsPerMeasurement = 8;
// Further rows overlap only about this share of the streams' wait for the weights.
constexpr double kUsableIdleShare = 0.5;
constexpr double kMaxJobShare = 0.25;  // A job's credit adds at most so much to a step of streams.

// Without streams, a piece of the encoder's work takes at least this long. Long pieces are faster.
constexpr double kLeastEncoderUs = 200'000;

// Whether a user waits for its first token, and most of its prompt was cached.
bool IsCacheHit(const Choice& choice) {
  const ActiveRequest& request = *choice.request;
  return !request.want.flex && request.want.generates() && choice.sequence->generated().empty() &&
         request.uncached_tokens() <= std::min(request.summary.cached_tokens, kLeastLongRows);
}

// Whether a user's answer lacks a few rows, as it does after a grammar has forced tokens.
bool CatchesUp(const Choice& choice, const KvCache& kv) {
  return !choice.request->want.flex && !choice.sequence->generated().empty() &&
         !choice.is_stream(kv) && choice.remaining(kv) <= kLeastLongRows;
}

bool IsNearToken(const Choice& choice, const KvCache& kv) {
  return IsCacheHit(choice) || CatchesUp(choice, kv);
}

// Whether a long prompt would stretch the step that gives a more urgent one its first token.
bool WouldDelay(const Choice& prompt, const Choice& first, const KvCache& kv) {
  return first.request->want.priority < prompt.request->want.priority &&
         first.sequence->generated().empty() && prompt.remaining(kv) > kLeastLongRows;
}

bool IsReadyForRows(const Choice& choice) {
  return choice.waits_for == WaitReason::kNone && !choice.is_deferred;
}

// All rows that a choice has to read before its next token, with those that it has read of them.
uint32_t RowsToRead(const Choice& choice, const KvCache& kv) {
  const bool answers = !choice.sequence->generated().empty();
  return std::max(choice.remaining(kv), answers ? 0 : choice.request->uncached_tokens());
}

uint32_t LeastPieceRows(const StepCost& cost) {
  return std::max(kUnitTokens, static_cast<uint32_t>(kLeastOverheads * cost.OverheadRows(0, 0)));
}

// Lists the rows of `sequence` that are results of the prompt. Its logits begin at `logits_row`.
void AddScores(const Choice& choice, const BatchSequence& sequence, uint32_t logits_row,
               std::vector<PlannedScore>* scores) {
  const ActiveRequest& request = *choice.request;
  const std::span<const TokenId> prompt =
      choice.sequence->known().first(choice.sequence->prompt_tokens());
  for (size_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i, ++logits_row) {
    const size_t next = sequence.start + i + 1;
    // A row is computed again if its KV is gone, but its result is told once.
    if (next <= request.scored) continue;
    if (!sequence.hidden_only && next >= prompt.size()) return;
    scores->push_back({request.want.id, logits_row, sequence.hidden_only ? TokenId{} : prompt[next],
                       request.want.top_logprobs, sequence.hidden_only});
  }
}

}  // namespace

StepPlanner::StepPlanner(const SchedulerOptions& options, KvCache& kv, StepCost& cost,
                         Admission& admission, const StoreLoader& loader,
                         const ResponseTables& responses, StepPlan& plan)
    : options_(options),
      kv_(kv),
      cost_(cost),
      admission_(admission),
      loader_(loader),
      responses_(responses),
      plan_(plan),
      order_(kv, cost),
      job_time_(options.max_batch) {
  KV_CHECK_GE(options.max_batch_tokens, options.max_batch);
  KV_CHECK_GE(options.max_logits_rows, options.max_batch);
  // A steady step must not make them grow.
  for (std::vector<Choice*>* list : {&decode_, &prefill_, &drafting_, &planned_, &stalled_}) {
    list->reserve(options.max_batch);
  }
  drafts_.reserve(options.max_batch);
  plan_.batch.sequences.reserve(options.max_batch);
  plan_.members.reserve(options.max_batch);
  plan_.samples.reserve(options.max_batch + options.max_logits_rows);
  kv_.SetDepthCost(cost_.depth_cost());
}

void StepPlanner::Plan(bool awaits_save, TimeUs now) {
  planned_.clear();
  stalled_.clear();
  planned_forks_ = 0;
  is_longest_step_ = answers_hit_ = false;
  job_time_.Defer(admission_.running());
  if (PausesForStores(awaits_save, now)) return;
  PlanRows();
  // Only now, because a reason to wait changes the rank.
  for (Choice* choice : stalled_) choice->waits_for = WaitReason::kMemory;
  // Last, because a later reservation may move a sequence to other blocks.
  for (size_t i = 0; i < planned_.size(); ++i) {
    plan_.batch.sequences[i].kv = kv_.view(planned_[i]->kv);
  }
}

// Returns whether the plan stays empty. A hit that is ready waits no longer than a stream.
bool StepPlanner::PausesForStores(bool awaits_save, TimeUs now) {
  uint32_t stream_count = 0;
  bool has_chats = false;
  for (const Choice* choice : admission_.running()) {
    stream_count +=
        IsReadyForRows(*choice) && (choice->is_stream(kv_) || IsNearToken(*choice, kv_)) ? 1 : 0;
    has_chats |= !choice->request->want.flex;
  }
  const StoreLoader::Outlook outlook = loader_.OutlookAt(now, /*with_flex=*/!has_chats);
  is_loading_ = outlook.loads;
  pause_.Advance((outlook.expects_reply || awaits_save) && !admission_.running().empty(), now);
  if (stream_count == 0) return pause_.HoldStreams(kNever);
  const bool stretches = cost_.decode_measured() && !options_.always_keep_pace;
  const double stretch_us = stretches ? (kMaxStretch - 1) * cost_.PredictDecode(stream_count) : 0;
  return pause_.HoldStreams(std::max(options_.step_target_us, static_cast<TimeUs>(stretch_us)));
}

// Deferred rows share a step only with streams. So prompts and drafts sit out when a job is owed one.
void StepPlanner::PlanRows() {
  ChooseStreams();
  ListPrompts();
  const bool has_job = !job_time_.deferred().empty() && !pause_.lasts();
  const bool is_job_owed = has_job && job_time_.credit_us() >= JobStepUs();
  drafting_.clear();
  if (prefill_.empty() && !is_job_owed) ProposeDrafts();
  AddStreams();
  // Unless prompts wait for their next step, the credit is spread over several of the streams' steps.
  double credit_us = job_time_.credit_us();
  if (!decode_.empty() && (prefill_.empty() || options_.always_keep_pace))
    credit_us = std::min(credit_us, kMaxJobShare * plan_.decode_us);
  job_time_.NoteChats(PlannedUs());
  if (is_job_owed && PlanJob(credit_us)) return;
  PlanPrefill();
  const double prompts_us = PlannedUs() - plan_.decode_us;
  job_time_.NoteChats(prompts_us);
  if (!has_job || is_job_owed || prompts_us > 0) return;
  if (decode_.empty()) {
    // The chats lack memory or images, so this step costs them nothing.
    PlanJob(JobStepUs());
    job_time_.Reset();
  } else if (!answers_hit_ && plan_.draft_rows == 0 && ++step_count_ % kStepsPerMeasurement != 0) {
    PlanJob(credit_us);
  }
}

void StepPlanner::Learn(TimeUs elapsed_us) {
  if (plan_.prefill_rows == 0) {
    cost_.ObserveDecode(plan_.batch.row_count(), elapsed_us);
  } else if (plan_.decode_rows == 0) {
    cost_.ObservePrompts(plan_.prefill_work, plan_.prefill_rows, elapsed_us);
    // Otherwise a rate that allows only such small steps would never rise.
    if (is_longest_step_ && plan_.prefill_rows < StepCost::kRateRows)
      cost_.ObserveLargeStep(plan_.prefill_work, elapsed_us);
    kv_.SetDepthCost(cost_.depth_cost());
  } else if (plan_.prefill_rows >= StepCost::kRateRows && !plan_.time_cuts_prompts) {
    cost_.ObserveLargeStep(BatchWork(), elapsed_us);
  } else if (plan_.prefill_rows >= StepCost::kInformativeRows || plan_.time_cuts_prompts ||
             options_.prefill_chunk != 0) {
    // Pieces that were cut always count. Otherwise a rate that is too low would never rise.
    cost_.ObservePromptsBesideStreams(plan_.prefill_work,
                                      elapsed_us - static_cast<TimeUs>(plan_.decode_us));
  }
}

bool StepPlanner::ReserveFor(const Choice& choice, uint32_t rows) {
  while (!kv_.Reserve(choice.kv, rows, &plan_.copies)) {
    if (!admission_.FreeMemoryFor(choice)) return false;
  }
  return true;
}

// Streams.

// Reserves a row for each choice that is one token behind.
void StepPlanner::ChooseStreams() {
  decode_.clear();
  // By index, because ReserveFor may preempt later entries.
  for (size_t i = 0; i < admission_.running().size(); ++i) {
    Choice& choice = *admission_.running()[i];
    if (!IsReadyForRows(choice) || !choice.is_stream(kv_)) continue;
    if (!ReserveFor(choice, 1)) {
      stalled_.push_back(&choice);
      continue;
    }
    choice.planned = true;
    decode_.push_back(&choice);
  }
  plan_.decode_rows = static_cast<uint32_t>(decode_.size());
}

// Finds the guesses that the streams are granted.
void StepPlanner::ProposeDrafts() {
  drafts_.clear();
  if (options_.speculate == Speculation::kOff || decode_.empty()) return;
  for (Choice* choice : decode_) {
    // The row that chooses the first token also starts other choices or has scores to tell.
    const ActiveRequest& request = *choice->request;
    const bool plain = request.choices.size() == 1 && request.want.output == Output::kTokens;
    if (RunsToBorder(choice->state()) || (choice->sequence->generated().empty() && !plain))
      continue;
    Draft& draft = drafts_.emplace_back();
    const ResponseTable* earlier = responses_.Find(request.want.root);
    if (ProposeDraft(*choice->sequence, kv_, choice->kv, &choice->drafter, &draft, earlier)) {
      drafting_.push_back(choice);
    } else {
      drafts_.pop_back();
    }
  }
  const uint32_t streams = plan_.decode_rows;
  const uint32_t max_rows = std::min(options_.max_batch_tokens, options_.max_logits_rows) - streams;
  if (options_.speculate == Speculation::kNgram) {
    GrantAllDrafts(drafts_, max_rows);
  } else {
    GrantDrafts(drafts_, streams, max_rows, static_cast<double>(options_.step_target_us), cost_);
  }
}

// Adds the row of each stream to the batch, followed by its guesses.
void StepPlanner::AddStreams() {
  size_t next_draft = 0;
  for (Choice* choice : decode_) {
    uint32_t draft_rows = 0;
    if (next_draft < drafting_.size() && drafting_[next_draft] == choice) {
      const Draft& draft = drafts_[next_draft++];
      draft_rows = draft.count;
      if (draft_rows > 0 && !kv_.Reserve(choice->kv, 1 + draft_rows, &plan_.copies)) {
        // No sequence is preempted for a guess. The block of the row itself is there already.
        const uint32_t block_tokens = kv_.layout().block_tokens;
        draft_rows =
            std::min(draft_rows, block_tokens - 1 - kv_.computed(choice->kv) % block_tokens);
        KV_CHECK(kv_.Reserve(choice->kv, 1 + draft_rows, &plan_.copies));
      }
      choice->draft_rows[0] = choice->sequence->known().back();
      std::copy_n(draft.tokens.begin(), draft_rows, choice->draft_rows.begin() + 1);
    }
    plan_.draft_rows += draft_rows;
    AddToBatch(*choice, 1, draft_rows);
  }
  if (!decode_.empty()) plan_.decode_us = PredictStreams();
}

// The work of the rows that are in the batch so far.
double StepPlanner::BatchWork() const {
  double work = 0;
  for (const BatchSequence& sequence : plan_.batch.sequences) {
    work += cost_.Work(static_cast<uint32_t>(sequence.tokens.size()), sequence.start);
  }
  return work;
}

// Predicted time of the rows that are in the batch already, those of running streams.
double StepPlanner::PredictStreams() const {
  if (cost_.decode_measured()) return cost_.PredictDecode(plan_.batch.row_count());
  return cost_.MicrosecondsFor(BatchWork());
}

// Prompts.

void StepPlanner::ListPrompts() {
  prefill_.clear();
  for (Choice* choice : admission_.running()) {
    if (!IsReadyForRows(*choice) || choice->is_stream(kv_)) continue;
    if (!pause_.lasts() || IsNearToken(*choice, kv_)) prefill_.push_back(choice);
  }
}

// A prompt with more rows is long. The streams have made others wait for their own prompts, so they
// wait for prompts of about that length, too. REQUIRES: there are streams.
uint32_t StepPlanner::LongPromptRows() const {
  uint64_t rows = 0;
  for (const Choice* stream : decode_) rows += stream->request->uncached_tokens();
  return std::max(kLeastLongRows, static_cast<uint32_t>(kLongFactor * rows / decode_.size()));
}

// Keeping the pace makes a prompt up to three times as slow. The streams keep it only beside a long
// prompt, and only if it serves at least as many clients as it delays.
bool StepPlanner::KeepsPaceBeside(const Choice& prompt, uint32_t long_rows) const {
  if (options_.always_keep_pace) return true;
  const auto is_long = [&](const Choice& choice) {
    return RowsToRead(choice, kv_) + RowsForEncoding(choice, cost_) > long_rows;
  };
  if (!is_long(prompt) || order_.IsOwedUnpaced(prompt)) return false;
  // No user waits for a job's tokens, nor for those that the client has ranked below the prompt.
  int64_t votes = 0;
  for (const Choice* stream : decode_) {
    if (TierOf(*stream, Resource::kStep) == Tier::kFlex || Outranks(prompt, *stream)) continue;
    // Streams that came in one burst with the prompt count for it: the burst ends with its answer.
    votes += stream->request->admitted_at == prompt.request->admitted_at ? -1 : 1;
  }
  for (const Choice* other : prefill_) {
    if (IsInBatch(other->state())) votes += CatchesUp(*other, kv_) ? 1 : is_long(*other) ? -1 : 0;
  }
  for (const Choice* queued : admission_.queued())
    votes -= queued->state() != ChoiceState::kLoading && !queued->request->want.flex;
  return votes >= 0;
}

// The time for prompts in a step in which the streams keep their pace.
double StepPlanner::PaceBudgetUs() const {
  double target_us = static_cast<double>(options_.step_target_us);
  // If streams alone are fast, a step that takes many times as long looks like a stop.
  if (cost_.decode_measured()) target_us = std::min(target_us, kMaxStretch * plan_.decode_us);
  return std::max(target_us - plan_.decode_us, kLeastPromptShare * plan_.decode_us);
}

// With W waiting rows and pieces of r rows, the overhead o of the steps delays a client by o * W / r.
// A client also waits for half a piece, because it cannot join a step that has begun. The sum is
// least at r = sqrt(2 * o * W).
double StepPlanner::PieceRows() const {
  double waiting = 0;
  for (const Choice* choice : prefill_) waiting += RowsToRead(*choice, kv_);
  for (const Choice* choice : admission_.queued()) {
    const bool comes_later = choice->request->want.flex && !prefill_.front()->request->want.flex;
    if (choice->is_backlog() && !comes_later) waiting += choice->known_tokens();
  }
  const double overhead = cost_.OverheadRows(plan_.decode_rows, BatchWork());
  const double best = std::max(kLeastOverheads * overhead, std::sqrt(2 * overhead * waiting));
  return std::max(1.0, decode_.empty() ? best : std::min(best, kMostOverheads * overhead));
}

// How many of the next `rows` rows of a prompt join the step. A piece stretches or shrinks to the
// end of a prompt, so that a first token waits neither for a small rest nor for another prompt.
uint32_t StepPlanner::RowsInPiece(uint32_t rows, uint32_t remaining, double piece_rows) const {
  const double taken = plan_.prefill_rows;
  if (taken == 0 && decode_.empty()) return rows;
  if (taken > 0 && taken + rows / 2.0 <= piece_rows) return rows;
  if (taken > piece_rows / 2) return 0;
  const double pieces = std::max(1.0, std::round((taken + remaining) / piece_rows));
  const double even = std::ceil((taken + remaining) / pieces);
  return std::min(rows, static_cast<uint32_t>(std::max(0.0, even - taken)));
}

uint32_t StepPlanner::BackgroundRows(const Choice& choice) const {
  const uint32_t most = std::min(choice.remaining(kv_), options_.max_batch_tokens);
  // Fewer rows than a block has would take hardly less time than those.
  return std::max(std::min(most, kUnitTokens),
                  cost_.RowsWithin(kBackgroundStepUs, kv_.computed(choice.kv), most));
}

// Moves the end of a choice's next `rows` out of an image that must be whole: back to its beginning,
// or else to its end, which only the first prompt of a step may do.
uint32_t StepPlanner::CutAtImages(const Choice& choice, uint32_t rows) const {
  if (!options_.whole_images || rows == 0) return rows;
  const uint32_t depth = kv_.computed(choice.kv);
  const size_t index = choice.images.IndexFrom(depth + rows);
  if (index == choice.images.batch.size()) return rows;
  const BatchImage& image = choice.images.batch[index];
  if (image.begin > depth) return std::min(rows, image.begin - depth);
  return plan_.prefill_rows == 0 ? image.end() - depth : 0;
}

double StepPlanner::EncoderUs(const Choice& choice, double piece_rows, bool is_paced) const {
  const auto time_of = [&](double rows) {
    rows = std::clamp<double>(rows, 1, options_.max_batch_tokens);
    return cost_.MicrosecondsFor(cost_.Work(static_cast<uint32_t>(rows), 0));
  };
  if (choice.request->want.background) return kBackgroundStepUs;
  if (decode_.empty()) return std::max(time_of(piece_rows), kLeastEncoderUs);
  if (options_.prefill_chunk != 0) return time_of(options_.prefill_chunk);
  return is_paced ? PaceBudgetUs() : time_of(piece_rows);
}

// Gives the step to the encoder if the choice waits for that and no prompt has rows in it.
bool StepPlanner::PlanEncoder(const Choice& choice, double encoder_us) {
  const uint32_t depth = kv_.computed(choice.kv);
  const std::shared_ptr<UnitRows>& unit = choice.images.held[choice.images.IndexFrom(depth)];
  if (plan_.prefill_rows > 0 || unit == nullptr || unit->state != UnitRows::State::kMissing) {
    return false;
  }
  plan_.encoder_us = encoder_us;
  plan_.encoded = unit;
  return true;
}

uint32_t StepPlanner::MaxStepRows() {
  const uint32_t usual = options_.max_batch_tokens;
  if (options_.long_step_tokens <= usual || !decode_.empty()) return usual;
  if (options_.long_step_us != kNever && !cost_.knows_rate()) return usual;
  uint32_t depth = 0;
  for (const Choice* choice : prefill_) depth = std::max(depth, kv_.computed(choice->kv));
  const uint32_t rows = cost_.RowsWithin(static_cast<double>(options_.long_step_us), depth,
                                         options_.long_step_tokens);
  // Sliding windows hold all blocks of a step, and admission has only left room for a usual one.
  return rows > usual && admission_.FitsStepsOf(rows) ? rows : usual;
}

void StepPlanner::PlanPrefill() {
  // A job's row may have needed their blocks.
  std::erase_if(prefill_, [](const Choice* choice) { return !IsInBatch(choice->state()); });
  if (prefill_.empty()) return;
  order_.Sort(prefill_);
  const bool streams_run = plan_.decode_rows > 0;
  const bool by_cost = options_.prefill_chunk == 0;
  uint32_t max_rows = MaxStepRows() - plan_.decode_rows;
  if (streams_run && !by_cost) max_rows = std::min(max_rows, options_.prefill_chunk);
  if (is_loading_) max_rows = std::min(max_rows, LeastPieceRows(cost_));
  const double piece_rows = PieceRows();
  const uint32_t long_rows = streams_run ? LongPromptRows() : 0;
  for (Choice* choice : prefill_) {
    if (plan_.prefill_rows >= max_rows || LogitsRowsLeft() == 0) break;
    // An earlier one of this loop may have needed its blocks.
    if (!IsInBatch(choice->state())) continue;
    if ((answers_hit_ || is_longest_step_) && !IsNearToken(*choice, kv_) && !order_.IsOwed(*choice))
      continue;
    if (plan_.prefill_rows > 0 && WouldDelay(*choice, *prefill_.front(), kv_)) continue;
    const bool is_paced = by_cost && streams_run && KeepsPaceBeside(*choice, long_rows);
    uint32_t rows = std::min(ReadyRows(*choice), max_rows - plan_.prefill_rows);
    if (rows == 0) {
      if (!PlanEncoder(*choice, EncoderUs(*choice, piece_rows, is_paced))) continue;
      return order_.NoteRows(*choice, static_cast<uint32_t>(plan_.encoder_us / cost_.RowUs()),
                             is_paced);
    }
    if (choice->request->want.background) rows = std::min(rows, BackgroundRows(*choice));
    uint32_t cut_to = 0;  // Rows that the time allows, if there are more.
    if (is_paced) {
      const double budget_us = PaceBudgetUs() - cost_.MicrosecondsFor(plan_.prefill_work);
      const uint32_t least = plan_.prefill_rows == 0 ? std::min(rows, kMinPrefillRows) : 0;
      const uint32_t within =
          std::max(least, cost_.RowsWithin(budget_us, kv_.computed(choice->kv), rows));
      cut_to = within < rows ? within : 0;
      rows = within;
    } else if (by_cost) {
      rows = RowsInPiece(rows, choice->remaining(kv_), piece_rows);
    }
    rows = AddPrompt(*choice, rows);
    if (rows == 0) continue;
    plan_.time_cuts_prompts |= rows == cut_to;
    order_.NoteRows(*choice, rows, is_paced);
  }
}

// The rows before the choice must wait for an image or a store. 0: it waits for an image.
uint32_t StepPlanner::ReadyRows(const Choice& choice) const {
  const uint32_t depth = kv_.computed(choice.kv);
  const uint32_t ready = choice.images.ReadyRows(depth, choice.remaining(kv_));
  return choice.pause_at == 0 ? ready : std::min(ready, choice.pause_at - depth);
}

// Adds about so many rows, as the limits of every step allow. Returns how many.
uint32_t StepPlanner::AddPrompt(Choice& choice, uint32_t rows) {
  const uint32_t depth = kv_.computed(choice.kv);
  const uint32_t wanted =
      std::exchange(rows, RowsWithinLongestStep(options_, cost_, plan_, depth, rows));
  is_longest_step_ |= rows < wanted;
  if (choice.request->want.needs_every_row()) rows = std::min(rows, LogitsRowsLeft());
  const uint32_t beyond = Choice::BeyondBorder(kv_.layout(), depth + rows);
  if (RunsToBorder(choice.state()) && beyond < rows) rows -= beyond;
  rows = CutAtImages(choice, rows);
  if (rows == 0) return 0;
  if (!ReserveFor(choice, rows)) {
    // Try a smaller chunk: with one block's worth of rows it can continue while others finish.
    rows = CutAtImages(choice, std::min(rows, kv_.layout().block_tokens));
    if (rows == 0 || !ReserveFor(choice, rows)) {
      stalled_.push_back(&choice);
      return 0;
    }
  }
  plan_.prefill_work += cost_.Work(rows, depth);
  plan_.prefill_rows += rows;
  AddToBatch(choice, rows, 0);
  return rows;
}

// Streams come first, and are fewer than the places if a prompt runs. So the first prompt gets a row.
uint32_t StepPlanner::LogitsRowsLeft() const {
  return options_.max_logits_rows + options_.scoring_rows - plan_.batch.logits_row_count();
}

// A job beside chats.

double StepPlanner::PlannedUs() const {
  return plan_.decode_us + cost_.MicrosecondsFor(plan_.prefill_work) + plan_.encoder_us;
}

// The credit that is worth a step.
double StepPlanner::JobStepUs() const {
  if (!decode_.empty() && cost_.decode_measured()) return cost_.PredictDecode(plan_.decode_rows);
  return LeastPieceRows(cost_) * cost_.RowUs();
}

// The time in which the planned streams wait for the weights, and leave the arithmetic idle.
double StepPlanner::IdleUs() const {
  if (decode_.empty() || !cost_.knows_rate() || !cost_.KnowsDecode(plan_.decode_rows) ||
      options_.always_keep_pace)
    return 0;
  return kUsableIdleShare * std::max(0.0, plan_.decode_us - cost_.MicrosecondsFor(BatchWork()));
}

// Adds deferred rows until they have used up the credit and the idle time. Returns whether it has added any.
bool StepPlanner::PlanJob(double credit_us) {
  const double chats_us = PlannedUs(), free_us = chats_us + IdleUs(), end_us = free_us + credit_us;
  const uint32_t max_prefill_rows =
      options_.prefill_chunk == 0 ? UINT32_MAX : options_.prefill_chunk;
  for (Choice* row : job_time_.deferred()) {
    const uint32_t row_count = plan_.batch.row_count();
    if (PlannedUs() >= end_us || row_count >= options_.max_batch_tokens ||
        plan_.prefill_rows >= max_prefill_rows || LogitsRowsLeft() == 0)
      break;
    if (!IsInBatch(row->state())) continue;
    const double left_us = end_us - PlannedUs();
    if (row->is_stream(kv_)) {
      AddJobStream(*row);
    } else if (const uint32_t ready = ReadyRows(*row); ready > 0) {
      const uint32_t most = std::min(
          {ready, options_.max_batch_tokens - row_count, max_prefill_rows - plan_.prefill_rows});
      AddPrompt(*row, 1 + cost_.RowsWithin(left_us, kv_.computed(row->kv), most - 1));
    } else if (PlanEncoder(*row, left_us)) {
      break;
    }
  }
  // A job that uses less pays for the streams' step, and one that cannot run loses its credit. Otherwise
  // prompts would always sit out.
  const bool has_added = PlannedUs() > chats_us;
  const double least_us = has_added ? std::min(credit_us, chats_us) : credit_us;
  job_time_.NoteJob(std::max({0.0, least_us, PlannedUs() - free_us}));
  return has_added;
}

void StepPlanner::AddJobStream(Choice& row) {
  if (!ReserveFor(row, 1)) return stalled_.push_back(&row);
  const uint32_t count = ++plan_.decode_rows;
  const double by_work_us =
      plan_.decode_us + cost_.MicrosecondsFor(cost_.Work(1, kv_.computed(row.kv)));
  plan_.decode_us = std::max(by_work_us, cost_.decode_measured() ? cost_.PredictDecode(count) : 0);
  AddToBatch(row, 1, 0);
}

// The batch.

void StepPlanner::AddToBatch(Choice& choice, uint32_t rows, uint32_t draft_rows) {
  const Sequence::Chunk chunk = choice.sequence->NextChunk(kv_.computed(choice.kv), rows);
  KV_CHECK(draft_rows == 0 || (rows == 1 && chunk.ends_known));
  ActiveRequest& request = *choice.request;
  const GenerateRequest& want = request.want;
  const uint32_t first_row = plan_.batch.logits_row_count();
  BatchSequence& sequence = plan_.batch.sequences.emplace_back();
  sequence.tokens = draft_rows == 0
                        ? chunk.tokens
                        : std::span<const TokenId>(choice.draft_rows).first(1 + draft_rows);
  sequence.start = chunk.start;
  sequence.images = choice.images.batch;
  if (const std::optional<PromptAdapter>& adapter = want.prompt.adapter) {
    sequence.adapter = BatchAdapter{adapter->id, adapter->scale, adapter->start};
  }
  sequence.logits_begin = chunk.ends_known && want.output != Output::kCache ? rows - 1 : rows;
  sequence.wants_log_sums = want.want_logprobs || want.scores();
  sequence.largest_only = sequence.wants_log_sums ? 0 : choice.sequence->largest_read();
  sequence.may_read_all = choice.sequence->MayForbidTokens();
  sequence.hidden_only = want.output == Output::kVector;
  // Without a stream, nothing would pace a prompt that joins the step.
  answers_hit_ |=
      chunk.ends_known && (decode_.empty() ? IsNearToken(choice, kv_) : IsCacheHit(choice));
  choice.planned = true;
  planned_.push_back(&choice);
  plan_.members.push_back({want.id, choice.index});
  if (choice.index == 0 && chunk.start < choice.sequence->prompt_tokens()) {
    if (want.needs_every_row()) {
      const uint32_t told = request.scored - std::min(request.scored, chunk.start);
      sequence.logits_begin = std::min(sequence.logits_begin, told);
    }
    if (want.scores() || sequence.hidden_only)
      AddScores(choice, sequence, first_row, &plan_.scores);
  }
  if (!chunk.ends_known || !want.generates()) return;
  const uint32_t logits_row = first_row + rows - 1 - sequence.logits_begin;
  for (uint32_t ahead = 0; ahead <= draft_rows; ++ahead) {
    AddSample(choice, logits_row + ahead, ahead);
  }
  if (choice.index != 0 || request.siblings_started) return;
  // The end of the prompt: siblings that find a place draw their first token from the same row.
  for (size_t i = 1; i < request.choices.size(); ++i) {
    if (planned_forks_ >= admission_.CountPlacesForForks()) break;
    ++planned_forks_;
    AddSample(*request.choices[i], logits_row, 0);
  }
}

void StepPlanner::AddSample(const Choice& choice, uint32_t logits_row, uint32_t ahead) {
  const GenerateRequest& want = choice.request->want;
  plan_.samples.push_back({want.id, choice.index, logits_row, choice.sequence.get(),
                           std::span<const TokenId>(choice.draft_rows).subspan(1, ahead),
                           want.want_logprobs, want.top_logprobs});
}

}  // namespace kvasir
