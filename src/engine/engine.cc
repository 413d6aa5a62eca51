#include "engine/engine.h"

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "base/check.h"
#include "base/worker_team.h"
#include "engine/scheduler/scheduler.h"
#include "engine/vector_settings.h"

namespace kvasir {
namespace {

// Longest sleep without work; a lost wake-up would cost no more.
constexpr TimeUs kMaxSleepUs = 1'000'000;
// How long the engine, when it ends, waits for the last blocks to reach the stores: in all, and while
// none of them does.
constexpr TimeUs kMaxSavingUs = 20'000'000, kMaxSavingStallUs = 3'000'000;
constexpr TimeUs kMaxConnectingUs = 500'000;
// While nothing runs, how often the engine looks whether copies have ended, or values or pixels come.
constexpr TimeUs kCopyingTurnUs = 200;

SchedulerOptions ForModel(SchedulerOptions options, const ModelConfig& config) {
  options.whole_images = config.images.whole_images();
  return options;
}

}  // namespace

Engine::Engine(const Options& options, ModelRunner& runner, KvCache& kv, const Tokenizer& tokenizer,
               const Clock& clock)
    : runner_(runner),
      kv_(kv),
      available_bytes_(options.available_bytes),
      clock_(clock),
      has_head_(options.has_head),
      mailbox_(kMaxCommands),
      stores_(options.stores, options.buffers, runner),
      values_(options.stores, kv.layout()),
      scheduler_(std::make_unique<Scheduler>(ForModel(options.scheduler, runner.config()),
                                             options.cost, kv, tokenizer,
                                             runner.config().vocab_size, stores_.setup())),
      team_(options.team),
      sampler_(runner, options.team,
               options.scheduler.max_batch + options.scheduler.max_logits_rows) {
  KV_CHECK_LE(options.scheduler.max_batch_tokens, runner.limits().max_rows);
  KV_CHECK_LE(options.scheduler.long_step_tokens, runner.limits().max_rows);
  KV_CHECK_LE(options.scheduler.max_batch, runner.limits().max_sequences);
  KV_CHECK_LE(options.scheduler.max_logits_rows + options.scheduler.scoring_rows,
              runner.limits().max_logits_rows);
  if (options.draft.has_value()) {
    const DraftModel::Target target{kv, scheduler_->cost(), options.cost, tokenizer, values_};
    draft_.emplace(*options.draft, target, options.scheduler, clock);
  }
  if (available_bytes_) cache_limit_.emplace(kv.budget().total_bytes(), options.reserve_bytes);
  if (options.encoder != nullptr) {
    images_.emplace(*options.encoder, runner, values_, kv, options.scheduler, clock);
  }
  PublishSnapshot(0, 0);
}

Engine::~Engine() = default;

StatusOr<Engine::Submitted> Engine::Submit(GenerateRequest request, std::function<void()> waker) {
  if (!has_head_ && (request.generates() || request.scores())) {
    return InvalidArgument("{}", kNoHeadRefusal);
  }
  Submitted submitted;
  KV_RETURN_IF_ERROR(Identify(request));
  submitted.id = request.id;
  submitted.stream = std::make_shared<TokenStream>(std::move(waker));
  if (!request.no_store && !request.names.empty()) submitted.last_block = request.names.back();
  if (!mailbox_.Push(NewRequest{std::move(request), submitted.stream, clock_.Now()}))
    return Refusal();
  return submitted;
}

// Gives a request its id, and names the blocks of its prompt.
Status Engine::Identify(GenerateRequest& request) {
  Prompt& prompt = request.prompt;
  if (!prompt.images.empty()) {
    if (!images_.has_value()) return InvalidArgument("this model does not support image input");
    KV_RETURN_IF_ERROR(images_->Check(request));
  }
  // Another question about an image leaves the prompt where the image ends.
  if (!prompt.places.one_off) {
    for (const PromptImage& image : prompt.images) prompt.places.AddMark(image.end());
  } else if (!prompt.images.empty()) {
    prompt.places.document_tokens = prompt.images.back().end();  // Saved only after a hit.
  }
  // The base and other adapters leave it where an activated adapter begins.
  if (prompt.adapter.has_value() && prompt.places.continued) {
    prompt.places.AddMark(prompt.adapter->start);
  }
  const uint64_t number = next_id_.fetch_add(1, std::memory_order_relaxed);
  request.id = RequestId{number};
  if (!FindsBlocksOfOthers(kv_.strategy())) request.no_store = true;
  if (request.no_store) {
    request.root = PrivateRoot(request.root, number);
    prompt.key_group.reset();
  }
  if (prompt.key_group.has_value()) {
    request.member_root = request.root;
    // The other members leave the prompt there, which is earlier if the template left a doubt.
    const uint32_t shared = prompt.key_group->shared_tokens;
    if (shared != prompt.places.system_tokens && !prompt.places.one_off)
      prompt.places.AddMark(shared);
  }
  KvChain chain = ChainOf(request.root, prompt);
  request.root = chain.root;
  request.marks = std::move(chain.marks);
  if (!request.generation.is_noted())
    request.generation =
        generations_.Note(request.root).With(generations_.Note(request.own_root()));
  request.names = HashBlocks(request.root, prompt.tokens, kv_.layout().block_tokens, request.marks);
  return OkStatus();
}

bool Engine::Predict(Prediction prediction) {
  GenerateRequest& request = prediction.request;
  request.output = Output::kCache;
  request.background = true;
  // No later request could find it.
  if (!Identify(request).ok() || request.no_store) return true;
  auto offer = [this, prediction = std::move(prediction)](const StatusOr<KvCache*>& cache,
                                                          TimeUs now) mutable {
    if (cache.ok()) scheduler_->Predict(std::move(prediction), now);
    return true;
  };
  return Ask(std::move(offer)).ok();
}

void Engine::Send(Cancellation cancellation) {
  while (!mailbox_.Push(cancellation)) {
    if (mailbox_.closed()) {
      // If this one is full too, the request ends with the drain.
      static_cast<void>(late_cancellations_.Push(cancellation));
      return;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
}

Status Engine::Ask(Question question) {
  return mailbox_.Push(std::move(question)) ? OkStatus() : Refusal();
}

Status Engine::Send(ValueCommand command) {
  return mailbox_.Push(std::move(command)) ? OkStatus() : Refusal();
}

Status Engine::GetValue(const ValueKey& key, TimeUs patience_us,
                        std::function<void(StoredValue)> done) {
  return Send([this, key, patience_us, done = std::move(done)](TimeUs now) {
    values_.Get(key, patience_us, done, now);
  });
}

Status Engine::RemoveValue(const ValueKey& key, size_t bytes) {
  return Send([this, key, bytes](TimeUs now) { values_.Remove(key, bytes); });
}

const StepCost& Engine::cost() const { return scheduler_->cost(); }

Status RequestEngine::Refusal(bool is_closed) {
  if (is_closed) return MakeStatus(StatusCode::kUnavailable, "the server is shutting down");
  return ResourceExhausted("the engine has too many commands waiting; try again later");
}

void Engine::Stop(bool drain) {
  if (drain) return mailbox_.Close();
  stop_now_.store(true);
  CutDrain();
}

void Engine::CutDrain() {
  cancel_all_.store(true);
  mailbox_.Close();
}

void Engine::Run() {
  waker_.emplace();
  while (true) {
    const bool worked = RunOnce();
    if (runner_.has_failed()) return Abandon();
    if (mailbox_.closed() && (cancel_all_.load() || (scheduler_->idle() && mailbox_.finished()))) {
      break;
    }
    if (worked) continue;
    const bool is_unused = latest_.scheduler.submitted == 0;
    if (streams_.empty() && stores_.PrepareKv(kv_, is_unused)) continue;
    const TimeUs now = clock_.Now();
    const TimeUs wake = std::min(NextWakeUp(), now + kMaxSleepUs);
    // A closed mailbox does not sleep: requests that wait for others or for a deadline go on.
    if (mailbox_.closed()) continue;
    mailbox_.WaitUntil(std::chrono::steady_clock::now() +
                       std::chrono::microseconds(std::max<TimeUs>(0, wake - now)));
  }
  TakeCommands(/*wait=*/true);
  for (const Question& question : questions_) question(Refusal(), clock_.Now());
  questions_.clear();
  scheduler_->CancelAll(RequestEnd::kShutDown);
  Plan(clock_.Now());
  if (draft_.has_value()) draft_->Follow(scheduler_->batch());
  PublishSnapshot(0, 0);
  waker_.reset();
  FinishSaving();
  values_.Stop();
}

// The scheduler may hold a step that was planned but not computed, so it must not plan again.
void Engine::Abandon() {
  mailbox_.Close();
  commands_.clear();
  mailbox_.Drain(&commands_);
  for (Command& command : commands_) {
    if (const NewRequest* submitted = std::get_if<NewRequest>(&command)) {
      if (submitted->stream->PushRejected(Refusal())) submitted->stream->Wake();
    } else if (const ValueCommand* act = std::get_if<ValueCommand>(&command)) {
      (*act)(clock_.Now());
    } else if (Question* question = std::get_if<Question>(&command)) {
      questions_.push_back(std::move(*question));
    }
  }
  for (const Question& question : questions_) question(Refusal(), clock_.Now());
  questions_.clear();
  for (const auto& [id, stream] : std::exchange(streams_, {})) {
    RequestSummary summary = scheduler_->SummarySoFar(id, clock_.Now());
    summary.end = RequestEnd::kRunnerFailed;
    if (stream->PushEnd(summary)) stream->Wake();
  }
  waker_.reset();
  values_.Stop();
}

TimeUs Engine::NextWakeUp() const {
  const TimeUs now = clock_.Now();
  const bool soon =
      stores_.copying() || values_.busy() || (images_.has_value() && images_->waits_for_pixels());
  return std::min({scheduler_->NextWakeUp(now), soon ? now + kCopyingTurnUs : kNever,
                   cache_limit_.has_value() ? cache_limit_->next_reading() : kNever});
}

// Gives the stores that have failed a moment to connect again. Returns a bit for each of them.
uint32_t Engine::RecoverStores() {
  uint32_t failed = 0;
  for (size_t i = 0; i < stores().size(); ++i) failed |= stores()[i]->Recover() ? 1u << i : 0;
  const TimeUs deadline = clock_.Now() + kMaxConnectingUs;
  for (size_t i = 0; i < stores().size(); ++i) {
    while ((failed >> i & 1) != 0 && !stores()[i]->problem().empty() && clock_.Now() < deadline) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
  }
  return failed;
}

void Engine::FinishSaving() {
  if (stop_now_.load()) return;
  const uint32_t failed_stores = RecoverStores();
  Plan(clock_.Now());  // Blocks that were dropped meanwhile are no longer under way.
  scheduler_->SaveAllStates();
  scheduler_->SaveAgain(failed_stores);
  const TimeUs deadline = clock_.Now() + kMaxSavingUs;
  // A pack may take long without having stalled, and a bucket ends stalled uploads itself.
  const bool has_bucket = std::ranges::any_of(stores(), &BlockStore::is_bucket);
  size_t left = SIZE_MAX;
  TimeUs stalled_at = kNever;
  while (!stop_now_.load() && !runner_.has_failed() &&
         clock_.Now() < std::min(deadline, stalled_at)) {
    const size_t before = std::exchange(left, scheduler_->saver().under_way_count());
    if (left == 0 && !stores_.copying() && !values_.busy()) return;
    if (left != before && !has_bucket) stalled_at = clock_.Now() + kMaxSavingStallUs;
    Plan(clock_.Now());
    stores_.Flush();
    std::this_thread::sleep_for(std::chrono::microseconds(kCopyingTurnUs));
  }
}

void Engine::StopTransfers(const BlockHash& root, TimeUs now) {
  generations_.End(root);
  scheduler_->DropRoot(root, now);
  stores_.DropRoot(root);
  values_.DropRoot(root);
  if (images_.has_value()) images_->DropRoot(root);
  if (draft_.has_value()) draft_->Clear(root);
}

EngineSnapshot Engine::snapshot() const {
  EngineSnapshot snapshot = snapshot_.Read();
  snapshot.utilization = snapshot.scheduler.utilization.At(clock_.Now());
  return snapshot;
}

bool Engine::RunOnce() {
  const TimeUs turn = clock_.Now();
  const uint64_t submitted = scheduler_->counters().submitted;
  TakeCommands(/*wait=*/scheduler_->idle());
  const TimeUs draft_us = Guess(/*prompts_came=*/scheduler_->counters().submitted != submitted);
  const TimeUs start = clock_.Now();
  kv_.AdvanceTo(start);
  AnswerQuestions(start);
  FollowMemory(start);
  const StepPlan& plan = Plan(start);
  const TimeUs planned = clock_.Now();
  const bool supplied = SupplyImages(plan);
  if (plan.batch.sequences.empty()) {
    // The engine may sleep, so the draft releases the answers that this plan has ended.
    if (draft_.has_value()) draft_->Follow(scheduler_->batch());
    PublishSnapshot(0, 0);
    return supplied || !questions_.empty();
  }
  if (draft_.has_value()) draft_->Notice(scheduler_->batch());
  const uint64_t rows = plan.batch.row_count();
  const TimeUs images_us = images_.has_value() ? clock_.Now() - planned : 0;
  const TimeUs end = Act(plan, planned + images_us);
  if (runner_.has_failed()) return false;
  outcome_.Clear();
  const TimeUs step_us = end - start - images_us + runner_.overlap_us();
  scheduler_->Commit(sampler_.tokens(), sampler_.scores(), end, step_us, &outcome_);
  // The snapshot comes first: a reader of a request's last event finds that request counted.
  PublishSnapshot(rows, end - start);
  Deliver();
  latest_.times.serial_us += (planned - turn - draft_us) + (clock_.Now() - end);
  return true;
}

// Returns the time that the draft model took. New prompts probably join the next step, which then
// verifies no guesses.
TimeUs Engine::Guess(bool prompts_came) {
  if (!draft_.has_value()) return 0;
  const TimeUs start = clock_.Now();
  draft_->Follow(scheduler_->batch());
  // While steps pause for a load, the turns are no steps from which the draft could learn.
  if (!prompts_came && !scheduler_->planned_nothing()) draft_->Guess(scheduler_->batch());
  const TimeUs elapsed_us = clock_.Now() - start;
  latest_.times.draft_us += elapsed_us;
  return elapsed_us;
}

void Engine::FollowMemory(TimeUs now) {
  if (!cache_limit_.has_value() || now < cache_limit_->next_reading()) return;
  const KvBudget& budget = kv_.budget();
  const uint64_t limit = cache_limit_->Follow({available_bytes_(), budget.resident_bytes(),
                                               budget.used_bytes(), scheduler_->saver().saving()},
                                              now);
  if (cache_limit_->waits_for_stores()) scheduler_->HurrySaving();
  kv_.SetLimit(limit);
}

// Lets the scheduler plan, and carries out all of the plan that comes before its batch.
const StepPlan& Engine::Plan(TimeUs now) {
  StoreNews& news = stores_.Collect();
  values_.Advance(news.replies, now);
  outcome_.Clear();
  StepPlan& plan = scheduler_->Plan(now, news, &outcome_);
  Deliver();
  stores_.CarryOut(plan.stores);
  if (scheduler_->waits_for_saves()) stores_.Flush();
  runner_.CopyKv(plan.copies);
  while (const std::optional<KvShrink> shrink = kv_.Shrink()) runner_.ShrinkKv(*shrink);
  return plan;
}

// Returns whether the images have made progress, so that the next turn has something to do.
bool Engine::SupplyImages(const StepPlan& plan) {
  if (!images_.has_value()) return false;
  const bool encoded =
      !plan.encoded.expired() && images_->Encode(plan.encoded.lock(), plan.encoder_us);
  return images_->Supply(*scheduler_) || encoded;
}

// If another thread holds the mailbox lock while requests run, its commands wait for the next turn.
void Engine::TakeCommands(bool wait) {
  commands_.clear();
  const bool closed = mailbox_.closed();
  if (wait) {
    mailbox_.Drain(&commands_);
  } else if (!mailbox_.TryDrain(&commands_)) {
    return;
  }
  // A request that came before Stop is taken before its cancellation.
  if (closed) late_cancellations_.Drain(&commands_);
  for (Command& command : commands_) {
    if (const Cancellation* cancellation = std::get_if<Cancellation>(&command)) {
      scheduler_->Cancel(cancellation->id, cancellation->when_saved);
    } else if (NewRequest* submitted = std::get_if<NewRequest>(&command)) {
      Take(std::move(*submitted));
    } else if (const ValueCommand* act = std::get_if<ValueCommand>(&command)) {
      (*act)(clock_.Now());
    } else {
      Take(std::move(std::get<Question>(command)));
    }
  }
}

void Engine::Take(NewRequest submitted) {
  const RequestId id = submitted.request.id;
  Status status = scheduler_->Submit(std::move(submitted.request), submitted.arrived_at);
  if (!status.ok()) {
    if (submitted.stream->PushRejected(std::move(status))) submitted.stream->Wake();
    return;
  }
  if (submitted.stream->PushAccepted()) submitted.stream->Wake();
  streams_.emplace(id, std::move(submitted.stream));
}

void Engine::Take(Question question) {
  if (questions_.size() < kMaxQuestions) {
    questions_.push_back(std::move(question));
  } else {
    question(ResourceExhausted("too many questions about the cache are waiting; try again later"),
             clock_.Now());
  }
}

// In turns, so that a long answer does not hold up short ones.
void Engine::AnswerQuestions(TimeUs now) {
  for (uint32_t i = 0; i < kQuestionsPerTurn && !questions_.empty(); ++i) {
    Question question = std::move(questions_.front());
    questions_.pop_front();
    if (!question(&kv_, now)) questions_.push_back(std::move(question));
  }
}

// Runs the model and chooses the tokens. Returns the time at which that ended.
TimeUs Engine::Act(const StepPlan& plan, TimeUs start) {
  TimeUs now = start;
  const auto lap = [&] {
    const TimeUs before = std::exchange(now, clock_.Now());
    return now - before;
  };
  runner_.Run(plan.batch);
  latest_.times.model_us += lap();
  if (runner_.has_failed()) return now;
  sampler_.FollowGrammars(plan);
  latest_.times.grammar_us += lap();
  sampler_.Sample(plan);
  latest_.times.sampling_us += lap();
  return now;
}

void Engine::Deliver() {
  for (const RequestWait& each : outcome_.waits)
    streams_.at(each.request)->waits_for()->store(each.reason);
  for (const RequestProgress& each : outcome_.progress) {
    const std::shared_ptr<TokenStream>& stream = streams_.at(each.request);
    if (stream->PushProgress(each.progress)) unwoken_.push_back(stream);
  }
  // No first token and no end waits for the waker's pause.
  const bool may_pause = streams_.size() > StreamWaker::kMostUnpaused;
  const auto wake = [&](const std::shared_ptr<TokenStream>& stream, bool was_empty,
                        bool is_urgent) {
    if (is_urgent && may_pause) return stream->Wake();
    if (was_empty) unwoken_.push_back(stream);
  };
  for (RequestEvent& event : outcome_.events) {
    const std::shared_ptr<TokenStream>& stream = streams_.at(event.request);
    const bool is_first = event.event.start.has_value();
    wake(stream, stream->PushEvent(std::move(event.event)), is_first);
  }
  for (const RequestEnded& ended : outcome_.ended) {
    const auto stream = streams_.find(ended.request);
    wake(stream->second, stream->second->PushEnd(ended.summary), /*is_urgent=*/true);
    streams_.erase(stream);
  }
  // Another thread would only delay a single reader.
  if (waker_.has_value() && unwoken_.size() > 1) {
    waker_->Wake(unwoken_);
  } else {
    for (const std::shared_ptr<TokenStream>& stream : unwoken_) stream->Wake();
  }
  unwoken_.clear();
}

void Engine::PublishSnapshot(uint64_t rows, TimeUs elapsed_us) {
  EngineSnapshot& now = latest_;
  now.scheduler = scheduler_->counters();
  if (team_ != nullptr) {
    now.workers = static_cast<uint32_t>(team_->elastic_count());
    now.max_workers = static_cast<uint32_t>(team_->worker_count());
  }
  now.kv = kv_.counters();
  now.kv_usage = kv_.usage();
  now.group_count = kv_.layout().group_count();
  const auto blocks_of = [&](uint32_t group) {
    return EngineSnapshot::Group{kv_.budget().pool(group).used_count() + kv_.free_blocks(group),
                                 kv_.free_blocks(group), kv_.evictable_blocks(group)};
  };
  for (uint32_t group = 0; group < now.group_count; ++group) now.groups[group] = blocks_of(group);
  if (const Checkpoints* checkpoints = kv_.checkpoints()) {
    const KvLayout& layout = kv_.layout();
    now.states = {blocks_of(layout.state_group()), layout.state_slot_bytes(),
                  layout.checkpoint_distance(),    now.kv.evictions[layout.state_group()],
                  checkpoints->counters(),         scheduler_->saver().saved_state_bytes()};
  }
  if (rows > 0) {
    now.last_step_rows = rows;
    now.last_step_us = elapsed_us;
  }
  if (draft_.has_value()) {
    now.draft = draft_->counters();
    now.draft_kv_usage = draft_->kv_usage();
  }
  now.macs_per_us = scheduler_->cost().macs_per_us();
  now.depth_cost = scheduler_->cost().depth_cost();
  now.unsaved_values = values_.unsaved_count();
  if (images_.has_value()) now.images = images_->counters();
  now.unsaved_blocks = scheduler_->saver().lost_blocks();
  for (size_t i = 0; i < std::min(stores().size(), now.store_speeds.size()); ++i) {
    now.store_speeds[i] = scheduler_->loader().speed(i);
  }
  now.lock_waits = LockWaits::OfThisThread();
  snapshot_.Publish(now);
}

}  // namespace kvasir
