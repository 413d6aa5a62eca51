#include "engine/scheduler.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/counted.h"

namespace kvasir {
namespace {

// A step with prompts takes at most so many times as long as one of the streams alone.
constexpr double kMaxStretch = 3.0;
// The prompts' part of a step is at least this share of the streams' part.
constexpr double kLeastPromptShare = 0.5;
// A step beside streams reads at least this many prompt tokens, even if they are predicted to take too long.
constexpr uint32_t kMinPrefillRows = 2;
// The time of fewer prompt tokens than this is lost in the variation between steps.
constexpr uint32_t kInformativeRows = 16;

}  // namespace

enum class Scheduler::State : uint8_t {
  kBehindStem,  // Choice 1.. of a prompt that choice 0 has not finished reading.
  kQueued,      // In queue_; holds no KV.
  kRunning,     // In running_; has an open KvCache sequence.
  kDone,
};

struct Scheduler::Choice {
  Request* request = nullptr;
  uint32_t index = 0;
  std::unique_ptr<Sequence> sequence;
  State state = State::kBehindStem;
  // Names of the full blocks of the known tokens, if it was preempted after it had generated some.
  std::vector<BlockHash> own_names;
  SequenceId kv{};                     // While running.
  int64_t rank = 0;                    // Priority while running, frozen at admission.
  uint32_t first_computed = 0;         // While running: its own blocks begin here.
  int64_t inherited_rank = INT64_MAX;  // The best of those that wait for its blocks.
  std::optional<BlockHash> awaited;    // While queued: the block that another choice computes.
  bool restoring = false;              // While queued: the stores are asked, or load its KV.
  std::optional<RestoreId> restore;    // While queued, if the stores were asked for its KV.
  bool stores_asked = false;           // The stores were asked, or that was not worth it.
  TimeUs last_rows_at = 0;             // When it was last part of a step, or admitted.
  uint32_t computed_before = 0;        // Tokens that it had computed when it was preempted.
  bool planned = false;                // Has rows in the current plan.
  std::unique_ptr<Drafter> drafter;    // While running, once it was asked for guesses.
  // The last known token and the guesses after it, if the current plan has any.
  std::array<TokenId, kMaxDraftTokens + 1> draft_rows{};

  int64_t effective_rank() const { return std::min(rank, inherited_rank); }
  uint32_t remaining(const KvCache& cache) const {
    return static_cast<uint32_t>(sequence->known().size()) - cache.computed(kv);
  }
  KvPrompt prompt() const;  // The known tokens and the names of their blocks.
};

struct Scheduler::Request {
  GenerateRequest want;  // Without its prompt, which the sequences have.
  std::vector<std::unique_ptr<Choice>> choices;
  uint64_t arrival = 0;  // Order of submission.
  TimeUs submitted_at = 0;
  TimeUs admitted_at = -1;  // When choice 0 was admitted; -1: not yet.
  TimeUs first_token_at = -1;
  uint32_t done = 0;  // Choices with a finish reason.
  bool siblings_started = false;
  size_t scored = 0;  // Prompt positions before this one have got their log-probabilities.
  std::optional<RequestEnd> ending;  // Cancelled or shut down: ends at the next Plan.
  RequestSummary summary;

  Choice& stem() { return *choices[0]; }

  // Sets the times in `summary`.
  void MeasureUntil(TimeUs now) {
    const TimeUs admitted = admitted_at < 0 ? now : admitted_at;
    const TimeUs first_token = first_token_at < 0 ? now : first_token_at;
    summary.queue_us = admitted - submitted_at;
    summary.prefill_us = std::max<TimeUs>(0, first_token - admitted);
    summary.decode_us = std::max<TimeUs>(0, now - first_token);
  }
};

KvPrompt Scheduler::Choice::prompt() const {
  const std::vector<BlockHash>& names = own_names.empty() ? request->want.names : own_names;
  return {request->want.root, sequence->known(), names};
}

void RowHistogram::Add(uint32_t step_rows) {
  size_t bucket = 0;
  while (bucket < kBounds.size() && step_rows > kBounds[bucket]) ++bucket;
  ++counts[bucket];
  ++steps;
  rows += step_rows;
  max = std::max(max, step_rows);
}

size_t Scheduler::HashOfBlock::operator()(const BlockHash& hash) const {
  size_t word;  // Any eight bytes of a SHA-256 are a hash.
  std::memcpy(&word, hash.bytes.data(), sizeof(word));
  return word;
}

Scheduler::Scheduler(const SchedulerOptions& options, const StepCost::Options& cost, KvCache& kv,
                     const Tokenizer& tokenizer, uint32_t vocab_size, StoreClient* stores)
    : options_(options),
      kv_(kv),
      tokenizer_(tokenizer),
      stores_(stores),
      vocab_size_(vocab_size),
      cost_(cost) {
  KV_CHECK_GT(options.max_batch, 0u);
  KV_CHECK_GE(options.max_batch_tokens, options.max_batch);
  KV_CHECK_GE(options.max_logits_rows, options.max_batch);
  KV_CHECK_GT(options.ageing_us, 0);
  // A steady step must not make them grow.
  queue_.reserve(options.max_queue + options.max_batch);
  running_.reserve(options.max_batch);
  demands_.reserve(options.max_batch);
  decode_.reserve(options.max_batch);
  prefill_.reserve(options.max_batch);
  drafting_.reserve(options.max_batch);
  drafts_.reserve(options.max_batch);
  planned_.reserve(options.max_batch);
  plan_.batch.sequences.reserve(options.max_batch);
  plan_.members.reserve(options.max_batch);
  plan_.samples.reserve(options.max_batch + options.max_logits_rows);
  kv_.SetDepthCost(cost_.depth_cost());
}

Scheduler::~Scheduler() = default;

Status Scheduler::Submit(GenerateRequest request, TimeUs now) {
  KV_CHECK_GT(request.choice_count, 0u);
  KV_CHECK(!requests_.contains(request.id));
  KV_RETURN_IF_ERROR(CheckPlaces(request));
  const uint64_t tokens = std::min<uint64_t>(
      uint64_t{request.prompt.size()} + request.options.max_new_tokens, kv_.max_sequence_tokens());
  if (tokens > kv_.max_tokens_alone()) {
    return InvalidArgument(
        "prompt and max_tokens together are {} tokens, more than the {} that the KV memory holds",
        tokens, kv_.max_tokens_alone());
  }
  // The last token is chosen and never computed: a prompt that asks for no more than one may fill
  // the context (to be scored, say).
  const uint32_t context_tokens =
      kv_.max_sequence_tokens() + (request.options.max_new_tokens == 1 ? 1 : 0);
  auto record = std::make_unique<Request>();
  record->summary.prompt_tokens = static_cast<uint32_t>(request.prompt.size());
  for (uint32_t i = 0; i < request.choice_count; ++i) {
    const bool last = i + 1 == request.choice_count;
    std::vector<TokenId> prompt = last ? std::move(request.prompt) : request.prompt;
    SequenceOptions options = request.options;
    options.sampling.choice = i;
    auto choice = std::make_unique<Choice>();
    KV_ASSIGN_OR_RETURN(choice->sequence, Sequence::Create(tokenizer_, vocab_size_, context_tokens,
                                                           std::move(prompt), std::move(options)));
    choice->request = record.get();
    choice->index = i;
    record->choices.push_back(std::move(choice));
  }
  record->arrival = next_arrival_++;
  record->submitted_at = now;
  record->want = std::move(request);
  earliest_deadline_ = std::min(earliest_deadline_, record->want.deadline);
  if (record->want.tenant >= tenant_running_.size()) {
    tenant_running_.resize(record->want.tenant + 1);
  }
  record->stem().state = State::kQueued;
  queue_.push_back(&record->stem());
  requests_.emplace(record->want.id, std::move(record));
  ++counters_.submitted;
  return OkStatus();
}

void Scheduler::Cancel(RequestId id) {
  const auto found = requests_.find(id);
  if (found == requests_.end() || found->second->ending.has_value()) return;
  found->second->ending = RequestEnd::kCancelled;
  ending_.push_back(id);
}

void Scheduler::CancelAll(RequestEnd end) {
  for (auto& [id, request] : requests_) {
    if (!request->ending.has_value()) ending_.push_back(id);
    request->ending = end;
  }
}

const StepPlan& Scheduler::Plan(TimeUs now, StepOutcome* outcome) {
  plan_.batch.sequences.clear();
  plan_.members.clear();
  plan_.samples.clear();
  plan_.scores.clear();
  plan_.decode_rows = plan_.draft_rows = plan_.prefill_rows = 0;
  plan_.decode_us = plan_.prefill_work = 0;
  plan_.time_cuts_prompts = false;
  plan_.copies.clear();
  plan_.copies.swap(fork_copies_);
  planned_forks_ = 0;
  planned_.clear();
  ExpireRequests(now, outcome);
  Admit(now);
  PlanRows(now);
  // Last, because a later reservation may move a sequence to other blocks.
  for (size_t i = 0; i < planned_.size(); ++i) {
    plan_.batch.sequences[i].kv = kv_.view(planned_[i]->kv);
  }
  CountPlaces();
  return plan_;
}

void Scheduler::CountPlaces() {
  counters_.running = static_cast<uint32_t>(running_.size());
  counters_.waiting = static_cast<uint32_t>(queue_.size());
  counters_.pending_us = PredictPrompts();
}

// Leaves out prompts that wait for another sequence to compute their KV, or for a store to load it.
TimeUs Scheduler::PredictPrompts() const {
  double work = 0;
  for (const Choice* choice : running_) {
    const uint32_t rows = choice->remaining(kv_);
    if (rows > 1) work += cost_.Work(rows, kv_.computed(choice->kv));
  }
  for (const Choice* choice : queue_) {
    if (choice->awaited.has_value() || choice->restoring) continue;
    work += cost_.Work(static_cast<uint32_t>(choice->sequence->known().size()), 0);
  }
  return static_cast<TimeUs>(cost_.MicrosecondsFor(work));
}

void Scheduler::ExpireRequests(TimeUs now, StepOutcome* outcome) {
  for (const RequestId id : ending_) {
    const auto found = requests_.find(id);
    if (found != requests_.end()) EndRequest(*found->second, *found->second->ending, now, outcome);
  }
  ending_.clear();
  if (now < earliest_deadline_) return;
  earliest_deadline_ = kNever;
  std::vector<Request*> late;
  for (const auto& [id, request] : requests_) {
    if (request->want.deadline <= now) {
      late.push_back(request.get());
    } else {
      earliest_deadline_ = std::min(earliest_deadline_, request->want.deadline);
    }
  }
  // The order of a hash map must not show.
  std::sort(late.begin(), late.end(),
            [](const Request* a, const Request* b) { return a->arrival < b->arrival; });
  for (Request* request : late) EndRequest(*request, RequestEnd::kTimedOut, now, outcome);
}

bool Scheduler::RanksBefore(const Choice& a, const Choice& b) const {
  if (a.effective_rank() != b.effective_rank()) return a.effective_rank() < b.effective_rank();
  if (a.request != b.request) return a.request->arrival < b.request->arrival;
  return a.index < b.index;
}

Scheduler::Choice* Scheduler::WorstRunning() const {
  Choice* worst = nullptr;
  for (Choice* choice : running_) {
    if (!choice->planned && (worst == nullptr || RanksBefore(*worst, *choice))) worst = choice;
  }
  return worst;
}

void Scheduler::StopRunning(Choice& choice) {
  KV_CHECK(choice.state == State::kRunning);
  ForgetInFlight(choice, 0, choice.request->want.names.size());
  kv_.Close(choice.kv);
  running_.erase(std::find(running_.begin(), running_.end(), &choice));
  --tenant_running_[choice.request->want.tenant];
  choice.planned = false;
  choice.drafter.reset();
}

// The stores get what a running choice has computed.
void Scheduler::Save(const Choice& choice) {
  const GenerateRequest& want = choice.request->want;
  if (stores_ != nullptr && !want.no_store) {
    stores_->Save(choice.kv, want.root, choice.first_computed);
  }
}

void Scheduler::Preempt(Choice& choice) {
  choice.computed_before = kv_.computed(choice.kv);
  Save(choice);
  StopRunning(choice);
  // The blocks of generated tokens get names too, so that the sequence finds them when it resumes.
  const std::span<const TokenId> known = choice.sequence->known();
  const size_t block_tokens = kv_.layout().block_tokens;
  std::vector<BlockHash>& names = choice.own_names;
  while (choice.prompt().names.size() < known.size() / block_tokens) {
    if (names.empty()) names = choice.request->want.names;
    const BlockHash& parent = names.empty() ? choice.request->want.root : names.back();
    names.push_back(ChildHash(parent, known.subspan(names.size() * block_tokens, block_tokens)));
  }
  choice.state = State::kQueued;
  choice.stores_asked = false;
  queue_.push_back(&choice);
  ++choice.request->summary.preemptions;
  ++counters_.preemptions;
}

void Scheduler::EndRequest(Request& request, RequestEnd end, TimeUs now, StepOutcome* outcome) {
  for (const std::unique_ptr<Choice>& choice : request.choices) {
    if (choice->state == State::kRunning) {
      Save(*choice);
      StopRunning(*choice);
    }
    if (choice->restore.has_value()) EndRestore(*choice);
    if (choice->state == State::kQueued) {
      queue_.erase(std::find(queue_.begin(), queue_.end(), choice.get()));
    }
  }
  if (request.want.no_store) kv_.DropRoot(request.want.root);
  request.summary.end = end;
  request.MeasureUntil(now);
  outcome->ended.push_back({request.want.id, request.summary});
  switch (end) {
    case RequestEnd::kFinished:
      ++counters_.finished;
      break;
    case RequestEnd::kTimedOut:
      ++counters_.timed_out;
      break;
    case RequestEnd::kCancelled:
    case RequestEnd::kShutDown:
      ++counters_.cancelled;
      break;
  }
  requests_.erase(request.want.id);  // The last use: `request` dies here.
}

TimeUs Scheduler::NextWakeUp() const {
  return std::min(earliest_deadline_, running_.empty() ? wait_until_ : kNever);
}

void Scheduler::CheckInvariants() const {
  size_t queued = 0, running = 0;
  std::vector<uint32_t> tenants(tenant_running_.size());
  for (const auto& [id, request] : requests_) {
    KV_CHECK(id == request->want.id);
    uint32_t done = 0;
    for (const std::unique_ptr<Choice>& choice : request->choices) {
      const bool in_queue = std::count(queue_.begin(), queue_.end(), choice.get()) == 1;
      const bool in_running = std::count(running_.begin(), running_.end(), choice.get()) == 1;
      KV_CHECK_EQ(in_queue, choice->state == State::kQueued);
      KV_CHECK_EQ(in_running, choice->state == State::kRunning);
      KV_CHECK_EQ(choice->sequence->finished(), choice->state == State::kDone);
      if (choice->state == State::kBehindStem) KV_CHECK(!request->siblings_started);
      queued += in_queue;
      running += in_running;
      done += choice->state == State::kDone;
      if (in_running) {
        ++tenants[request->want.tenant];
        KV_CHECK_GT(choice->remaining(kv_), 0u);
      }
    }
    KV_CHECK_EQ(done, request->done);
    KV_CHECK_LT(done, request->choices.size());
  }
  KV_CHECK_EQ(queued, queue_.size());
  KV_CHECK_EQ(running, running_.size());
  KV_CHECK_LE(running_.size(), options_.max_batch);
  KV_CHECK_EQ(running_.size() + (stores_ == nullptr ? 0 : stores_->held_sequences()),
              kv_.open_sequences());
  KV_CHECK(tenants == tenant_running_);
  for (const auto& [hash, choice] : in_flight_) KV_CHECK(choice->state == State::kRunning);
}

// Admission: who gets a place in the batch.

Status Scheduler::CheckPlaces(const GenerateRequest& request) {
  const uint32_t own = std::max(request.group_sequences, request.choice_count);
  const size_t all_places = size_t{options_.max_queue} + options_.max_batch;
  if (own > all_places) {
    return InvalidArgument(
        "n = {} for {} makes {} sequences, more than the {} that this server takes at a "
        "time (--max-batch {} and --max-queue {}); ask for fewer in one request",
        request.choice_count, Counted(own / request.choice_count, "prompt"), own, all_places,
        options_.max_batch, options_.max_queue);
  }
  const RequestId group = request.group.value_or(request.id);
  size_t waiting = 0, running = 0;  // Requests of other groups.
  for (const auto& [id, other] : requests_) {
    if (other->want.group.value_or(id) == group) continue;
    for (const std::unique_ptr<Choice>& choice : other->choices) {
      running += choice->state == State::kRunning;
      // Choices that wait for their prompt to be read will wait in the queue, too; those of a
      // request that is ending have left it.
      if (other->ending.has_value()) continue;
      waiting += choice->state == State::kQueued || choice->state == State::kBehindStem;
    }
  }
  if (running + waiting + own <= all_places) return OkStatus();
  ++counters_.refused;
  return ResourceExhausted(
      "the queue is full (sequences waiting: {}, running: {}, in this request: {}); try again "
      "later",
      waiting, running, own);
}

int64_t Scheduler::BestPriority() const {
  int64_t best = INT64_MAX;
  for (const Choice* choice : queue_) {
    best = std::min<int64_t>(best, choice->request->want.priority);
  }
  for (const Choice* choice : running_) best = std::min(best, choice->effective_rank());
  return best;
}

int64_t Scheduler::QueuePriority(const Choice& choice, TimeUs now, int64_t best) const {
  const int64_t base = choice.request->want.priority;
  const int64_t aged = base - (now - choice.request->submitted_at) / options_.ageing_us;
  // Waiting improves a request's priority at most to the best that waits or runs. Among equal
  // priorities the fair shares of tenants decide, however long a request has waited.
  return std::max(aged, std::min(base, best));
}

void Scheduler::Admit(TimeUs now) {
  for (Choice* choice : queue_) {
    if (choice->awaited.has_value() && !in_flight_.contains(*choice->awaited)) {
      choice->awaited.reset();
    }
    choice->restoring = false;
  }
  if (running_.empty() && !queue_.empty() && options_.batch_wait_us > 0) {
    if (wait_until_ == kNever) wait_until_ = now + options_.batch_wait_us;
    if (now < wait_until_ && queue_.size() < options_.max_batch) return;
  }
  wait_until_ = kNever;
  while (Choice* next = NextInLine(now)) {
    if (!TryStart(*next, now)) break;
  }
  InheritPriorities(now);
}

Scheduler::Choice* Scheduler::NextInLine(TimeUs now) {
  const int64_t best = BestPriority();
  const auto before = [&](const Choice& a, const Choice& b) {
    const int64_t priority_a = QueuePriority(a, now, best);
    const int64_t priority_b = QueuePriority(b, now, best);
    if (priority_a != priority_b) return priority_a < priority_b;
    const uint32_t share_a = tenant_running_[a.request->want.tenant];
    const uint32_t share_b = tenant_running_[b.request->want.tenant];
    if (share_a != share_b) return share_a < share_b;
    if (a.request != b.request) return a.request->arrival < b.request->arrival;
    return a.index < b.index;
  };
  while (true) {
    Choice* first = nullptr;
    for (Choice* choice : queue_) {
      if (choice->awaited.has_value() || choice->restoring) continue;
      if (first == nullptr || before(*choice, *first)) first = choice;
    }
    // Check only the first in line for whether it must wait: the check looks up its whole prompt.
    if (first == nullptr) return nullptr;
    if (!WaitsForAnother(*first) && !WaitsForStores(*first, now)) return first;
  }
}

bool Scheduler::WaitsForAnother(Choice& choice) {
  const GenerateRequest& want = choice.request->want;
  if (in_flight_.empty() || want.prompt_logprobs) return false;
  const uint32_t block = kv_.MatchTokens(choice.prompt()) / kv_.layout().block_tokens;
  if (block >= want.names.size() || !in_flight_.contains(want.names[block])) return false;
  choice.awaited = want.names[block];
  ++counters_.dedupe_waits;
  return true;
}

// Whether the batch has a place for the choice, or could get one by preemption.
bool Scheduler::HasPlace(const Choice& choice) const {
  if (running_.size() < options_.max_batch) return true;
  const Choice* worst = WorstRunning();
  return worst != nullptr && worst->effective_rank() > choice.request->want.priority;
}

bool Scheduler::WaitsForStores(Choice& choice, TimeUs now) {
  const GenerateRequest& want = choice.request->want;
  if (stores_ == nullptr || want.no_store || want.prompt_logprobs) return false;
  if (!choice.restore.has_value() && !choice.stores_asked) {
    if (!HasPlace(choice)) return false;
    // Without memory it could not start either, and what was loaded would be evicted again.
    const KvLayout& layout = kv_.layout();
    if (layout.BlocksFor(static_cast<uint32_t>(choice.sequence->known().size())) >
        kv_.free_blocks(0) + kv_.evictable_blocks(0)) {
      return false;
    }
    // As many as there are places, so that they do not take the memory from each other.
    const auto restores = std::count_if(queue_.begin(), queue_.end(), [](const Choice* each) {
      return each->restore.has_value() && !each->awaited.has_value();
    });
    choice.restoring = restores > 0 && running_.size() < options_.max_batch &&
                       running_.size() + static_cast<size_t>(restores) >= options_.max_batch;
    if (choice.restoring) return true;
    choice.stores_asked = true;
    choice.restore = stores_->Begin(choice.prompt(), cost_, now);
  }
  choice.restoring = choice.restore.has_value() && stores_->Waits(*choice.restore, cost_, now);
  return choice.restoring;
}

// The choice has started or ended: it waits for the stores no more.
void Scheduler::EndRestore(Choice& choice) {
  StoredTokens tokens = stores_->End(*choice.restore);
  choice.restore.reset();
  RequestSummary& summary = choice.request->summary;
  if (choice.index != 0 || summary.preemptions > 0) return;
  // Do not count tokens that were loaded but evicted before the choice started: it computes them.
  uint64_t left = summary.cached_tokens;
  for (uint64_t* each : {&tokens.host, &tokens.disk, &tokens.remote}) {
    *each = std::min(*each, left);
    left -= *each;
  }
  summary.stored_tokens = tokens;
  counters_.stored_tokens += tokens;
}

bool Scheduler::FitsNow() {
  // A choice that runs alone fits: Submit has checked that, and all other blocks can be evicted.
  if (running_.size() <= 1) return true;
  demands_.clear();
  for (const Choice* other : running_) {
    demands_.push_back({other->kv, static_cast<uint32_t>(other->sequence->known().size()) + 1});
  }
  return kv_.FitsTogether(demands_, options_.max_batch_tokens);
}

bool Scheduler::TryStart(Choice& choice, TimeUs now) {
  Request& request = *choice.request;
  const int64_t rank = QueuePriority(choice, now, BestPriority());
  const auto make_room = [&] {
    Choice* worst = WorstRunning();
    if (worst == nullptr || worst->effective_rank() <= request.want.priority) return false;
    Preempt(*worst);
    return true;
  };
  if (running_.size() >= options_.max_batch && !make_room()) return false;
  const KvPrompt prompt = choice.prompt();
  // Log-probabilities of the prompt need its rows: reuse nothing then.
  const auto open = [&] {
    return kv_.Open(prompt, request.want.length_given ? choice.sequence->max_tokens() : 0,
                    /*reuse=*/!request.want.prompt_logprobs);
  };
  std::optional<SequenceId> id = open();
  // The cache was made for max_batch sequences, and some more that the stores may need.
  while (!id.has_value() && stores_ != nullptr && stores_->GiveUpMemory()) id = open();
  KV_CHECK(id.has_value());
  queue_.erase(std::find(queue_.begin(), queue_.end(), &choice));
  choice.state = State::kRunning;
  choice.kv = *id;
  choice.rank = rank;
  choice.inherited_rank = INT64_MAX;
  choice.last_rows_at = now;
  choice.first_computed = kv_.computed(choice.kv) / kv_.layout().block_tokens;
  running_.push_back(&choice);
  ++tenant_running_[request.want.tenant];
  while (!FitsNow()) {
    if (stores_ != nullptr && stores_->GiveUpMemory()) continue;
    Choice* worst = WorstRunning();
    if (worst != &choice && make_room()) continue;
    StopRunning(choice);
    choice.state = State::kQueued;
    queue_.push_back(&choice);
    return false;
  }
  RegisterInFlight(choice);
  const uint32_t computed = kv_.computed(choice.kv);
  counters_.recomputed_tokens += std::max(choice.computed_before, computed) - computed;
  choice.computed_before = 0;
  if (request.admitted_at < 0) {
    request.admitted_at = now;
    NoteDivergence(request, prompt);
    request.summary.cached_tokens = std::min(computed, request.summary.prompt_tokens);
    counters_.prompt_tokens += request.summary.prompt_tokens;
    counters_.cached_tokens += request.summary.cached_tokens;
  }
  if (choice.restore.has_value()) EndRestore(choice);
  return true;
}

void Scheduler::NoteDivergence(Request& request, const KvPrompt& known) const {
  const std::optional<KvDivergence> divergence = kv_.DivergedAt(known);
  if (!divergence.has_value()) return;
  const std::span<const TokenId> prompt = known.tokens;
  request.summary.diverged_at = divergence->at;
  std::string cached, own;
  for (uint32_t i = 0; i < divergence->cached_count; ++i) {
    cached += tokenizer_.TokenBytes(divergence->cached[i]);
  }
  const size_t first_own = tokenizer_.TokenBytes(prompt[divergence->at]).size();
  for (size_t i = divergence->at; i < prompt.size() && own.size() < cached.size(); ++i) {
    own += tokenizer_.TokenBytes(prompt[i]);
  }
  // True if both continue with the same bytes, at least to the end of the first token of each.
  const size_t common = std::min(cached.size(), own.size());
  const size_t first_cached = tokenizer_.TokenBytes(divergence->cached[0]).size();
  request.summary.diverged_by_retokenization = common >= std::max(first_own, first_cached) &&
                                               common > 0 &&
                                               cached.compare(0, common, own, 0, common) == 0;
}

void Scheduler::RegisterInFlight(Choice& choice) {
  const std::vector<BlockHash>& names = choice.request->want.names;
  const uint32_t first = kv_.computed(choice.kv) / kv_.layout().block_tokens;
  for (size_t i = first; i < names.size(); ++i) in_flight_.emplace(names[i], &choice);
}

// The prompt's blocks [begin, end) are computed, or the choice computes them no more.
void Scheduler::ForgetInFlight(Choice& choice, size_t begin, size_t end) {
  const std::vector<BlockHash>& names = choice.request->want.names;
  for (size_t i = begin; i < std::min(end, names.size()); ++i) {
    const auto found = in_flight_.find(names[i]);
    if (found != in_flight_.end() && found->second == &choice) in_flight_.erase(found);
  }
}

void Scheduler::InheritPriorities(TimeUs now) {
  for (Choice* choice : running_) choice->inherited_rank = INT64_MAX;
  const int64_t best = BestPriority();
  for (const Choice* waiter : queue_) {
    if (!waiter->awaited.has_value()) continue;
    const auto leader = in_flight_.find(*waiter->awaited);
    if (leader == in_flight_.end()) continue;
    int64_t& inherited = leader->second->inherited_rank;
    inherited = std::min(inherited, QueuePriority(*waiter, now, best));
  }
}

// Which rows the step computes.

void Scheduler::PlanRows(TimeUs now) {
  std::sort(running_.begin(), running_.end(),
            [this](const Choice* a, const Choice* b) { return RanksBefore(*a, *b); });
  decode_.clear();
  prefill_.clear();
  // ReserveFor may preempt choices. That removes only later entries of running_.
  for (size_t i = 0; i < running_.size(); ++i) {
    Choice& choice = *running_[i];
    if (choice.remaining(kv_) > 1 || !ReserveFor(choice, 1)) continue;
    choice.planned = true;
    decode_.push_back(&choice);
  }
  plan_.decode_rows = static_cast<uint32_t>(decode_.size());
  for (Choice* choice : running_) {
    if (choice->remaining(kv_) > 1) prefill_.push_back(choice);
  }
  // The shortest remaining prompt goes first, so that it does not wait for a long one. But prompts
  // that have waited too long go before all others, the longest wait first.
  std::sort(prefill_.begin(), prefill_.end(), [&](const Choice* a, const Choice* b) {
    const bool a_aged = now - a->last_rows_at >= options_.prefill_ageing_us;
    const bool b_aged = now - b->last_rows_at >= options_.prefill_ageing_us;
    if (a_aged != b_aged) return a_aged;
    if (a_aged && a->last_rows_at != b->last_rows_at) return a->last_rows_at < b->last_rows_at;
    const uint32_t a_rows = a->remaining(kv_), b_rows = b->remaining(kv_);
    return a_rows != b_rows ? a_rows < b_rows : RanksBefore(*a, *b);
  });
  PlanDrafts();
  PlanPrefill();
}

// Predicted time of the rows that are in the batch already, those of running streams.
double Scheduler::PredictStreams() const {
  if (cost_.decode_measured()) return cost_.PredictDecode(plan_.batch.row_count());
  double work = 0;
  for (const BatchSequence& sequence : plan_.batch.sequences) {
    work += cost_.Work(static_cast<uint32_t>(sequence.tokens.size()), sequence.start);
  }
  return cost_.MicrosecondsFor(work);
}

// Rows of prompts. In a step with running streams they are bounded by time or by prefill_chunk.
void Scheduler::PlanPrefill() {
  const bool streams_run = plan_.decode_rows > 0;
  const bool by_time = streams_run && options_.prefill_chunk == 0;
  uint32_t rows_left = options_.max_batch_tokens - plan_.decode_rows;
  if (streams_run && !by_time) rows_left = std::min(rows_left, options_.prefill_chunk);
  if (streams_run) plan_.decode_us = PredictStreams();
  double target_us = static_cast<double>(options_.step_target_us);
  // If streams alone are fast, a step that takes many times as long looks like a stop.
  if (cost_.decode_measured()) target_us = std::min(target_us, kMaxStretch * plan_.decode_us);
  double budget_us = std::max(target_us - plan_.decode_us, kLeastPromptShare * plan_.decode_us);
  for (Choice* choice : prefill_) {
    if (rows_left == 0) break;
    // An earlier one of this loop may have needed its blocks.
    if (choice->state != State::kRunning) continue;
    const uint32_t depth = kv_.computed(choice->kv);
    uint32_t rows = std::min(choice->remaining(kv_), rows_left);
    uint32_t cut_to = 0;  // Rows that the time allows, if there are more.
    if (by_time) {
      const uint32_t least = plan_.prefill_rows == 0 ? std::min(rows, kMinPrefillRows) : 0;
      const uint32_t within = std::max(least, cost_.RowsWithin(budget_us, depth, rows));
      cut_to = within < rows ? within : 0;
      rows = within;
    }
    if (choice->request->want.prompt_logprobs) rows = std::min(rows, LogitsRowsLeft());
    if (rows == 0) continue;
    if (!ReserveFor(*choice, rows)) {
      // Try a smaller chunk: with one block's worth of rows it can continue while others finish.
      rows = std::min(rows, kv_.layout().block_tokens);
      if (!ReserveFor(*choice, rows)) continue;
    }
    plan_.time_cuts_prompts |= rows == cut_to;
    const double work = cost_.Work(rows, depth);
    budget_us -= cost_.MicrosecondsFor(work);
    plan_.prefill_work += work;
    rows_left -= rows;
    plan_.prefill_rows += rows;
    AddToBatch(*choice, rows, 0);
  }
}

uint32_t Scheduler::LogitsRowsLeft() const {
  // Every running sequence may still ask for the row that chooses its next token.
  const uint32_t spoken_for =
      plan_.batch.logits_row_count() + options_.max_batch - static_cast<uint32_t>(planned_.size());
  return options_.max_logits_rows > spoken_for ? options_.max_logits_rows - spoken_for + 1 : 1;
}

bool Scheduler::ReserveFor(Choice& choice, uint32_t rows) {
  while (!kv_.Reserve(choice.kv, rows, &plan_.copies)) {
    if (stores_ != nullptr && stores_->GiveUpMemory()) continue;
    Choice* worst = WorstRunning();
    if (worst == nullptr || worst == &choice || RanksBefore(*worst, choice)) return false;
    Preempt(*worst);
  }
  return true;
}

void Scheduler::AddToBatch(Choice& choice, uint32_t rows, uint32_t draft_rows) {
  const Sequence::Chunk chunk = choice.sequence->NextChunk(kv_.computed(choice.kv), rows);
  KV_CHECK(draft_rows == 0 || (rows == 1 && chunk.ends_known));
  BatchSequence& sequence = plan_.batch.sequences.emplace_back();
  sequence.tokens = draft_rows == 0
                        ? chunk.tokens
                        : std::span<const TokenId>(choice.draft_rows).first(1 + draft_rows);
  sequence.start = chunk.start;
  sequence.logits_begin = chunk.ends_known ? rows - 1 : rows;
  sequence.wants_log_sums =
      choice.request->want.want_logprobs || choice.request->want.prompt_logprobs;
  sequence.largest_only = sequence.wants_log_sums ? 0 : choice.sequence->largest_read();
  sequence.may_read_all = choice.sequence->MayForbidTokens();
  sequence.wants_hidden = choice.request->want.want_hidden;
  choice.planned = true;
  planned_.push_back(&choice);
  Request& request = *choice.request;
  plan_.members.push_back({request.want.id, choice.index});
  const std::span<const TokenId> prompt =
      choice.sequence->known().first(choice.sequence->prompt_tokens());
  uint32_t logits_row = plan_.batch.logits_row_count() - (chunk.ends_known ? 1 + draft_rows : 0);
  if (request.want.prompt_logprobs && choice.index == 0 && chunk.start < prompt.size()) {
    // Rows of the prompt whose next token is of the prompt, too.
    sequence.logits_begin = 0;
    for (uint32_t i = 0; i < rows; ++i) {
      const size_t next = size_t{chunk.start} + i + 1;
      // A preempted prompt is read again, but each position is told once.
      if (next >= prompt.size() || next <= request.scored) continue;
      request.scored = next;
      plan_.scores.push_back({request.want.id, logits_row + i, prompt[next],
                              request.want.top_logprobs, request.want.want_hidden});
    }
    logits_row += rows - 1;
  }
  if (!chunk.ends_known) return;
  for (uint32_t ahead = 0; ahead <= draft_rows; ++ahead) {
    AddSample(choice, logits_row + ahead, ahead);
  }
  if (choice.index != 0 || request.siblings_started) return;
  // The end of the prompt: siblings that find a place draw their first token from the same row.
  for (size_t i = 1; i < request.choices.size(); ++i) {
    if (running_.size() + planned_forks_ == options_.max_batch) break;
    ++planned_forks_;
    AddSample(*request.choices[i], logits_row, 0);
  }
}

void Scheduler::AddSample(const Choice& choice, uint32_t logits_row, uint32_t ahead) {
  const GenerateRequest& want = choice.request->want;
  plan_.samples.push_back({want.id, choice.index, logits_row, choice.sequence.get(),
                           std::span<const TokenId>(choice.draft_rows).subspan(1, ahead),
                           want.want_logprobs, want.top_logprobs, want.want_hidden});
}

void Scheduler::Commit(std::span<const SampledToken> tokens, std::span<const SampledToken> scores,
                       TimeUs now, TimeUs elapsed_us, StepOutcome* outcome) {
  KV_CHECK_EQ(tokens.size(), plan_.samples.size());
  KV_CHECK_EQ(scores.size(), plan_.scores.size());
  const uint32_t rows = plan_.batch.row_count();
  if (plan_.prefill_rows == 0) {
    cost_.ObserveDecode(rows, elapsed_us);
  } else if (plan_.decode_rows > 0) {
    // Pieces that were cut always count. Otherwise a rate that is too low would never rise.
    const bool tells_rate = plan_.prefill_rows >= kInformativeRows || plan_.time_cuts_prompts ||
                            options_.prefill_chunk != 0;
    if (tells_rate)
      cost_.ObservePromptsBesideStreams(plan_.prefill_work,
                                        elapsed_us - static_cast<TimeUs>(plan_.decode_us));
  } else {
    cost_.ObservePrompts(plan_.prefill_work, plan_.prefill_rows, elapsed_us);
    kv_.SetDepthCost(cost_.depth_cost());
  }
  counters_.computed_tokens += rows;
  ++counters_.steps;
  counters_.step_rows.Add(rows);
  if (plan_.decode_rows > 0) counters_.prompt_rows_beside.Add(plan_.prefill_rows);
  for (size_t i = 0; i < scores.size(); ++i) {
    TokenEvent event;
    event.of_prompt = true;
    event.token = plan_.scores[i].next;
    event.logprobs = scores[i].logprobs;
    event.hidden = scores[i].hidden;
    outcome->events.push_back({plan_.scores[i].request, std::move(event)});
  }
  const uint32_t block_tokens = kv_.layout().block_tokens;
  size_t next_sample = 0;
  for (size_t i = 0; i < planned_.size(); ++i) {
    Choice& choice = *planned_[i];
    const BatchSequence& sequence = plan_.batch.sequences[i];
    choice.planned = false;
    choice.last_rows_at = now;
    const size_t samples = CountSamples(choice, next_sample);
    if (samples == 0) {
      kv_.Commit(choice.kv, sequence.tokens);
      ForgetInFlight(choice, sequence.start / block_tokens, kv_.computed(choice.kv) / block_tokens);
      continue;
    }
    const uint32_t taken = TakeSamples(choice, tokens.subspan(next_sample, samples), now, outcome);
    // Only the KV before the newest token may ever be seen: that of wrong guesses is written over.
    kv_.Commit(choice.kv, sequence.tokens.first(sequence.tokens.size() - samples + taken));
    ForgetInFlight(choice, sequence.start / block_tokens, kv_.computed(choice.kv) / block_tokens);
    next_sample += samples;
    Request& request = *choice.request;
    const bool first = choice.index == 0 && !request.siblings_started;
    const size_t forks = first ? StartSiblings(choice, tokens, &next_sample, now, outcome) : 0;
    // The last EndIfFinished may destroy `request`, which must not be used after that.
    for (size_t k = 0; k <= forks; ++k) {
      Choice& one = k == 0 ? choice : *request.choices[k];
      AppendForced(one, now, outcome);
      EndIfFinished(one, now, outcome);
    }
  }
  planned_.clear();
  CountPlaces();
}

// Forks the choices that the plan has samples for, as far as there is place, and gives them their
// first tokens; returns how many: choices 1 to that number.
size_t Scheduler::StartSiblings(Choice& stem, std::span<const SampledToken> tokens,
                                size_t* next_sample, TimeUs now, StepOutcome* outcome) {
  Request& request = *stem.request;
  request.siblings_started = true;
  size_t forks = 0;
  for (size_t i = 1; i < request.choices.size(); ++i) {
    Choice& sibling = *request.choices[i];
    std::optional<SequenceId> id;
    const bool planned = *next_sample < plan_.samples.size() &&
                         plan_.samples[*next_sample].sequence == sibling.sequence.get();
    if (planned && forks == i - 1) id = kv_.Fork(stem.kv, &fork_copies_);
    if (id.has_value()) {
      sibling.kv = *id;
      sibling.state = State::kRunning;
      sibling.rank = stem.rank;
      sibling.first_computed = kv_.computed(*id) / kv_.layout().block_tokens;
      sibling.last_rows_at = now;
      running_.push_back(&sibling);
      ++tenant_running_[request.want.tenant];
      Append(sibling, tokens[*next_sample], now, outcome);
      ++forks;
    } else {
      // No place now: it will start from the prompt, and choose the same first token.
      sibling.state = State::kQueued;
      queue_.push_back(&sibling);
    }
    if (planned) ++*next_sample;
  }
  return forks;
}

void Scheduler::Append(Choice& choice, const SampledToken& sampled, TimeUs now,
                       StepOutcome* outcome) {
  Request& request = *choice.request;
  ++request.summary.generated_tokens;
  ++counters_.generated_tokens;
  RequestEvent& event = outcome->events.emplace_back();
  event.request = request.want.id;
  if (request.first_token_at < 0) {
    request.first_token_at = now;
    request.MeasureUntil(now);
    event.event.start = request.summary;
  }
  event.event.choice = choice.index;
  event.event.token = sampled.token;
  event.event.logprobs = sampled.logprobs;
  event.event.hidden = sampled.hidden;
  event.event.text = choice.sequence->Append(sampled.token);
  event.event.finish = choice.sequence->finish_reason();
  event.event.matched_stop = choice.sequence->matched_stop();
}

// Appends the tokens that the grammar leaves no choice about, unless log-probabilities are wanted:
// those need the logits.
void Scheduler::AppendForced(Choice& choice, TimeUs now, StepOutcome* outcome) {
  if (choice.request->want.want_logprobs) return;
  while (!choice.sequence->finished()) {
    const std::optional<TokenId> token = choice.sequence->ForcedToken();
    if (!token.has_value()) return;
    Append(choice, {*token, {}}, now, outcome);
    ++counters_.forced_tokens;
  }
}

void Scheduler::EndIfFinished(Choice& choice, TimeUs now, StepOutcome* outcome) {
  if (!choice.sequence->finished()) return;
  Request& request = *choice.request;
  Save(choice);
  StopRunning(choice);
  choice.state = State::kDone;
  if (++request.done == request.choices.size()) {
    EndRequest(request, RequestEnd::kFinished, now, outcome);
  }
}

// Guesses: which the step verifies, and what became of them.

// Adds the decode rows to the batch, each with the drafts that it is granted. Prompts go first:
// a step that reads any verifies nothing.
void Scheduler::PlanDrafts() {
  drafting_.clear();
  drafts_.clear();
  if (options_.speculate != Speculation::kOff && prefill_.empty() && !decode_.empty()) {
    for (Choice* choice : decode_) {
      // The row that chooses the first token also starts other choices or has scores to tell.
      const Request& request = *choice->request;
      const bool plain = request.choices.size() == 1 && !request.want.prompt_logprobs;
      if (choice->sequence->generated().empty() && !plain) continue;
      Draft& draft = drafts_.emplace_back();
      if (ProposeDraft(*choice->sequence, kv_, choice->kv, &choice->drafter, &draft)) {
        drafting_.push_back(choice);
      } else {
        drafts_.pop_back();
      }
    }
    const uint32_t streams = plan_.decode_rows;
    const uint32_t max_rows =
        std::min(options_.max_batch_tokens, options_.max_logits_rows) - streams;
    if (options_.speculate == Speculation::kNgram) {
      GrantAllDrafts(drafts_, max_rows);
    } else {
      GrantDrafts(drafts_, streams, max_rows, static_cast<double>(options_.step_target_us), cost_);
    }
  }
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

// How many samples of the plan, from `first` on, are of this choice.
size_t Scheduler::CountSamples(const Choice& choice, size_t first) const {
  size_t count = 0;
  while (first + count < plan_.samples.size() &&
         plan_.samples[first + count].sequence == choice.sequence.get()) {
    ++count;
  }
  return count;
}

// Appends the token that was chosen after the known ones. As long as the next draft equals the
// token just appended, also appends the one that was chosen after that draft. Returns how many it
// appended. `tokens` are all samples of this choice.
uint32_t Scheduler::TakeSamples(Choice& choice, std::span<const SampledToken> tokens, TimeUs now,
                                StepOutcome* outcome) {
  const uint32_t drafts = static_cast<uint32_t>(tokens.size()) - 1;
  uint32_t taken = 0, accepted = 0;
  while (true) {
    const TokenId token = tokens[taken].token;
    Append(choice, tokens[taken++], now, outcome);
    if (taken > drafts || token != choice.draft_rows[taken]) break;
    ++accepted;
    // Drafts after a token that ended the text are no part of it.
    if (choice.sequence->finished()) break;
  }
  RequestSummary& summary = choice.request->summary;
  summary.draft_tokens += drafts;
  summary.accepted_draft_tokens += accepted;
  counters_.draft_tokens += drafts;
  counters_.accepted_draft_tokens += accepted;
  return taken;
}

}  // namespace kvasir
