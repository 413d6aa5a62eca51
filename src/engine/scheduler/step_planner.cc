#include "engine/scheduler/step_planner.h"

#include <algorithm>
#include <cmath>
#include <tuple>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

// The bounds of a piece, in overheads of its step. With the lower one the overhead delays a first
// token by an eighth. Beyond the upper one a larger piece gains little, and streams wait for it.
// sim/default_plan_test.cc judges them.
constexpr double kLeastOverheads = 8.0;
constexpr double kMostOverheads = 14.0;
// The oldest prompt goes first after so many steps in a row that gave it no rows.
constexpr uint32_t kMaxPassedSteps = 7;
// A key or client goes next when its prompts have had no rows for so long.
constexpr TimeUs kMaxPassedUs = 3'000'000;
// A long prompt has more rows than this, and so many times those of the streams' own prompts.
constexpr uint32_t kLeastLongRows = 256;
constexpr uint32_t kLongFactor = 4;

// While the streams keep their pace, the prompts' part of a step is at least this share of the streams' part.
constexpr double kLeastPromptShare = 0.5;
// A step beside streams reads at least this many prompt tokens, even if they are predicted to take too long.
constexpr uint32_t kMinPrefillRows = 2;
// The time of fewer prompt tokens than this is lost in the variation between steps.
constexpr uint32_t kInformativeRows = 16;
constexpr double kBackgroundStepUs = 50'000;
// With room for a wrong prediction, no step takes five seconds. Only on a machine that needs a second
// for each token is it as long as so many steps of decoding, or prefill would be mostly overhead.
constexpr double kLongestStepUs = 3'500'000;
constexpr double kLongestStepDecodes = 4;
// A few rows read nearly as many experts as many do. No cut makes each row cost more than this factor.
constexpr double kMaxCutCost = 1.25;
// Until the speed is measured, the machine may be so many times slower than is assumed.
constexpr double kMaxUnknownSlowness = 64;
// Cutting a short prompt delays its first token by a whole step, so the step may stretch for it.
constexpr uint32_t kShortPromptRows = 48;
constexpr double kShortPromptGraceUs = 1'000'000;

// Without streams, a piece of the encoder's work takes at least this long. Long pieces are faster.
constexpr double kLeastEncoderUs = 200'000;

// The rows of a choice's prompt that were not cached.
uint32_t OwnPromptRows(const Choice& choice) {
  const RequestSummary& summary = choice.request->summary;
  return summary.prompt_tokens - summary.cached_tokens;
}

// All rows that a choice has to read before its next token, with those that it has read of them.
uint32_t RowsToRead(const Choice& choice, const KvCache& kv) {
  const bool answers = !choice.sequence->generated().empty();
  return std::max(choice.remaining(kv), answers ? 0 : OwnPromptRows(choice));
}

// The fewest rows to which a step of `rows` may be cut. Only models with experts need many.
uint32_t LeastCutRows(const StepCost& cost, uint32_t depth, uint32_t rows) {
  const double max_work = kMaxCutCost * cost.Work(rows, depth);
  uint32_t least = kInformativeRows;
  while (least < rows && cost.Work(least, depth) * rows > max_work * least) {
    least += kInformativeRows;
  }
  return least;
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
                         Admission& admission, const ResponseTables& responses, StepPlan& plan)
    : options_(options),
      kv_(kv),
      cost_(cost),
      admission_(admission),
      responses_(responses),
      plan_(plan) {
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

void StepPlanner::Plan(TimeUs now) {
  planned_.clear();
  stalled_.clear();
  planned_forks_ = 0;
  encoding_ = nullptr;
  is_longest_step_ = false;
  ChooseStreams();
  OrderPrompts(now);
  ProposeDrafts();
  AddStreams();
  PlanPrefill();
  // Only now, because a reason to wait changes the rank.
  for (Choice* choice : stalled_) choice->waits_for = WaitReason::kMemory;
  const bool passed = oldest_ != nullptr && !oldest_->planned && oldest_ != encoding_;
  oldest_passed_steps_ = passed ? oldest_passed_steps_ + 1 : 0;
  for (const Choice* choice : prefill_) {
    if (!choice->planned && choice != encoding_) continue;
    Party& client = *choice->request->party;
    client.prefill_waits_since = client.parent->prefill_waits_since = kNever;
  }
  // Last, because a later reservation may move a sequence to other blocks.
  for (size_t i = 0; i < planned_.size(); ++i) {
    plan_.batch.sequences[i].kv = kv_.view(planned_[i]->kv);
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
  } else if (plan_.prefill_rows >= kInformativeRows || plan_.time_cuts_prompts ||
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
    if (choice.waits_for != WaitReason::kNone || !choice.is_stream(kv_)) continue;
    if (!ReserveFor(choice, 1)) {
      stalled_.push_back(&choice);
      continue;
    }
    choice.planned = true;
    decode_.push_back(&choice);
  }
  plan_.decode_rows = static_cast<uint32_t>(decode_.size());
}

// Finds the guesses that the streams are granted. Prompts go first: a step that reads any verifies
// nothing.
void StepPlanner::ProposeDrafts() {
  drafting_.clear();
  drafts_.clear();
  if (options_.speculate == Speculation::kOff || !prefill_.empty() || decode_.empty()) return;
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

// The prompt rows that take as long as the encoder needs for the choice's next images.
uint32_t StepPlanner::EncoderRows(const Choice& choice) const {
  if (choice.images.encoder_us == 0) return 0;
  constexpr uint32_t kRows = StepCost::kRateRows;
  const double row_us = cost_.MicrosecondsFor(cost_.Work(kRows, 0)) / kRows;
  return static_cast<uint32_t>(std::min(choice.images.encoder_us / row_us, 1e9));
}

// The shortest remaining prompt goes first, so that it does not wait for a long one. But the oldest
// prompt goes before all others when it has been passed often. Turns for all that have waited long
// would make all of them end late.
void StepPlanner::OrderPrompts(TimeUs now) {
  prefill_.clear();
  oldest_ = nullptr;
  for (Choice* choice : admission_.running()) {
    if (choice->waits_for != WaitReason::kNone || choice->is_stream(kv_)) continue;
    prefill_.push_back(choice);
    for (Party* party : {choice->request->party, choice->request->party->parent}) {
      party->prefill_waits_since = std::min(party->prefill_waits_since, now);
    }
    // The few tokens that a grammar has forced are no prompt that could be passed.
    if (!choice->sequence->generated().empty() && choice->request->summary.preemptions == 0)
      continue;
    if (oldest_ == nullptr || choice->request->arrival < oldest_->request->arrival)
      oldest_ = choice;
  }
  const Choice* first = oldest_passed_steps_ >= kMaxPassedSteps ? oldest_ : nullptr;
  const auto overdue_since = [now](const Party& party) {
    return now - party.prefill_waits_since >= kMaxPassedUs ? party.prefill_waits_since : kNever;
  };
  const auto order = [&](const Choice* choice) {
    const Party& client = *choice->request->party;
    return std::tuple(choice != first, overdue_since(*client.parent), overdue_since(client),
                      choice->remaining(kv_) + EncoderRows(*choice));
  };
  std::sort(prefill_.begin(), prefill_.end(), [&](const Choice* a, const Choice* b) {
    return order(a) != order(b) ? order(a) < order(b) : RanksBefore(*a, *b);
  });
}

// A prompt with more rows is long. The streams have made others wait for their own prompts, so they
// wait for prompts of about that length, too. REQUIRES: there are streams.
uint32_t StepPlanner::LongPromptRows() const {
  uint64_t rows = 0;
  for (const Choice* stream : decode_) rows += OwnPromptRows(*stream);
  return std::max(kLeastLongRows, static_cast<uint32_t>(kLongFactor * rows / decode_.size()));
}

// Keeping the pace makes a prompt up to three times as slow. The streams keep it only beside a long
// prompt, and only if it serves at least as many clients as it delays.
bool StepPlanner::KeepsPaceBeside(const Choice& prompt, uint32_t long_rows) const {
  if (options_.always_keep_pace) return true;
  const auto is_long = [&](const Choice& choice) {
    return RowsToRead(choice, kv_) + EncoderRows(choice) > long_rows;
  };
  if (!is_long(prompt)) return false;
  // Streams that came in one burst with the prompt count for it: the burst ends with its answer.
  int64_t votes = 0;
  for (const Choice* stream : decode_) {
    votes += stream->request->admitted_at == prompt.request->admitted_at ? -1 : 1;
  }
  for (const Choice* other : prefill_) {
    votes -= IsInBatch(other->state()) && is_long(*other);
  }
  for (const Choice* queued : admission_.queued())
    votes -= queued->state() != ChoiceState::kLoading;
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
    if (choice->is_backlog()) waiting += choice->known_tokens();
  }
  const double overhead = cost_.OverheadRows(plan_.decode_rows, BatchWork());
  const double best = std::max(kLeastOverheads * overhead, std::sqrt(2 * overhead * waiting));
  return std::max(1.0, decode_.empty() ? best : std::min(best, kMostOverheads * overhead));
}

// The first prompt of a step always gets enough rows for a measurement, and to repay reading the experts.
uint32_t StepPlanner::RowsWithinLongestStep(uint32_t depth, uint32_t rows) const {
  if (options_.long_step_us == kNever) return rows;  // Each step reads the experts from the disk.
  const bool is_short = rows <= kShortPromptRows;
  if (is_short && !cost_.knows_rate()) return rows;
  double budget_us = kLongestStepUs / kMaxUnknownSlowness;
  uint32_t least = StepCost::kRateRows;
  if (cost_.knows_rate()) {
    const double decode_us = cost_.decode_measured() ? cost_.PredictDecode(1) : 0;
    budget_us = std::max(kLongestStepUs, kLongestStepDecodes * decode_us);
    budget_us -= plan_.decode_rows > 0 ? std::min(plan_.decode_us, budget_us / 2) : 0;
    least = LeastCutRows(cost_, depth, rows);
  }
  budget_us -= cost_.MicrosecondsFor(plan_.prefill_work);
  if (is_short && cost_.RowsWithin(budget_us + kShortPromptGraceUs, depth, rows) == rows)
    return rows;
  return std::max(plan_.prefill_rows == 0 ? std::min(rows, least) : 0,
                  cost_.RowsWithin(budget_us, depth, rows));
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

// Gives the step to the encoder if the choice waits for that and no prompt has rows in it.
bool StepPlanner::PlanEncoder(const Choice& choice, double piece_rows, uint32_t long_rows) {
  const uint32_t depth = kv_.computed(choice.kv);
  const std::shared_ptr<UnitRows>& unit = choice.images.held[choice.images.IndexFrom(depth)];
  if (plan_.prefill_rows > 0 || unit == nullptr || unit->state != UnitRows::State::kMissing) {
    return false;
  }
  const auto time_of = [&](double rows) {
    rows = std::clamp<double>(rows, 1, options_.max_batch_tokens);
    return cost_.MicrosecondsFor(cost_.Work(static_cast<uint32_t>(rows), 0));
  };
  if (choice.request->want.background) {
    plan_.encoder_us = kBackgroundStepUs;
  } else if (decode_.empty()) {
    plan_.encoder_us = std::max(time_of(piece_rows), kLeastEncoderUs);
  } else if (options_.prefill_chunk != 0) {
    plan_.encoder_us = time_of(options_.prefill_chunk);
  } else {
    plan_.encoder_us = KeepsPaceBeside(choice, long_rows) ? PaceBudgetUs() : time_of(piece_rows);
  }
  plan_.encoded = unit;
  encoding_ = &choice;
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
  const bool streams_run = plan_.decode_rows > 0;
  if (streams_run) plan_.decode_us = PredictStreams();
  if (prefill_.empty()) return;
  const bool by_cost = options_.prefill_chunk == 0;
  uint32_t rows_left = MaxStepRows() - plan_.decode_rows;
  if (streams_run && !by_cost) rows_left = std::min(rows_left, options_.prefill_chunk);
  const double piece_rows = PieceRows();
  const uint32_t long_rows = streams_run ? LongPromptRows() : 0;
  double budget_us = PaceBudgetUs();
  for (Choice* choice : prefill_) {
    if (rows_left == 0) break;
    // An earlier one of this loop may have needed its blocks.
    if (!IsInBatch(choice->state())) continue;
    const uint32_t depth = kv_.computed(choice->kv);
    const uint32_t ready = choice->images.ReadyRows(depth, choice->remaining(kv_));
    if (ready == 0 && PlanEncoder(*choice, piece_rows, long_rows)) break;
    uint32_t rows = std::min(ready, rows_left);
    if (choice->request->want.background) rows = BackgroundRows(*choice);
    if (choice->pause_at != 0) rows = std::min(rows, choice->pause_at - depth);
    uint32_t cut_to = 0;  // Rows that the time allows, if there are more.
    if (by_cost && streams_run && KeepsPaceBeside(*choice, long_rows)) {
      const uint32_t least = plan_.prefill_rows == 0 ? std::min(rows, kMinPrefillRows) : 0;
      const uint32_t within = std::max(least, cost_.RowsWithin(budget_us, depth, rows));
      cut_to = within < rows ? within : 0;
      rows = within;
    } else if (by_cost) {
      rows = RowsInPiece(rows, choice->remaining(kv_), piece_rows);
    }
    const uint32_t wanted = std::exchange(rows, RowsWithinLongestStep(depth, rows));
    is_longest_step_ |= rows < wanted;
    if (choice->request->want.needs_every_row()) rows = std::min(rows, LogitsRowsLeft());
    const uint32_t beyond = Choice::BeyondBorder(kv_.layout(), depth + rows);
    if (RunsToBorder(choice->state()) && beyond < rows) rows -= beyond;
    rows = CutAtImages(*choice, std::min(rows, ready));
    if (rows == 0) continue;
    if (!ReserveFor(*choice, rows)) {
      // Try a smaller chunk: with one block's worth of rows it can continue while others finish.
      rows = CutAtImages(*choice, std::min(rows, kv_.layout().block_tokens));
      if (rows == 0 || !ReserveFor(*choice, rows)) {
        stalled_.push_back(choice);
        continue;
      }
    }
    plan_.time_cuts_prompts |= rows == cut_to;
    const double work = cost_.Work(rows, depth);
    budget_us -= cost_.MicrosecondsFor(work);
    plan_.prefill_work += work;
    rows_left -= std::min(rows, rows_left);
    plan_.prefill_rows += rows;
    AddToBatch(*choice, rows, 0);
  }
}

uint32_t StepPlanner::LogitsRowsLeft() const {
  // Every running sequence may still ask for the row that chooses its next token.
  const uint32_t spoken_for =
      plan_.batch.logits_row_count() + options_.max_batch - static_cast<uint32_t>(planned_.size());
  return options_.max_logits_rows > spoken_for ? options_.max_logits_rows - spoken_for + 1 : 1;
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
