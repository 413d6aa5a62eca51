#include "engine/scheduler/admission.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

bool CameBefore(const Choice& a, const Choice& b) {
  if (a.request != b.request) return a.request->arrival < b.request->arrival;
  return a.index < b.index;
}

// Gives names to the blocks of generated tokens too, so that the choice finds them when it resumes.
void NameKnownBlocks(Choice& choice, size_t block_tokens) {
  const GenerateRequest& want = choice.request->want;
  const std::span<const TokenId> known = choice.sequence->known();
  std::vector<BlockHash>& names = choice.own_names;
  while (choice.prompt().names.size() < known.size() / block_tokens) {
    if (names.empty()) names = want.names;
    const BlockHash& parent = names.empty() ? want.root : names.back();
    const size_t begin = names.size() * block_tokens;
    names.push_back(ChildHash(parent, known.subspan(begin, block_tokens),
                              StartsWithin(want.image_starts, begin, block_tokens)));
  }
}

}  // namespace

bool RanksBefore(const Choice& a, const Choice& b) {
  if (a.effective_rank() != b.effective_rank()) return a.effective_rank() < b.effective_rank();
  return CameBefore(a, b);
}

Admission::Admission(const SchedulerOptions& options, KvCache& kv, BlocksInFlight& in_flight,
                     StoreLoader& loader, StoreSaver& saver, SchedulerCounters& counters)
    : options_(options),
      kv_(kv),
      in_flight_(in_flight),
      loader_(loader),
      saver_(saver),
      counters_(counters) {
  KV_CHECK_GT(options.max_batch, 0u);
  KV_CHECK_GT(options.ageing_us, 0);
  // A steady step must not make them grow.
  queue_.reserve(options.max_queue + options.max_batch);
  running_.reserve(options.max_batch);
  demands_.reserve(options.max_batch);
}

// The queue.

void Admission::Enqueue(Choice& choice) {
  const uint32_t tenant = choice.request->want.tenant;
  if (tenant >= tenant_running_.size()) tenant_running_.resize(tenant + 1);
  NameKnownBlocks(choice, kv_.layout().block_tokens);
  choice.state = Choice::State::kQueued;
  queue_.push_back(&choice);
}

void Admission::Admit(TimeUs now) {
  PauseAfterHoles();
  for (Choice* choice : queue_) {
    if (choice->awaited.has_value() && in_flight_.OwnerOf(*choice->awaited) == nullptr) {
      choice->awaited.reset();
    }
    choice->waits_for_stores = false;
  }
  if (WaitsForMoreRequests(now)) return;
  while (Choice* next = NextInLine(now)) {
    if (!TryStart(*next, now)) break;
  }
  InheritPriorities(now);
  std::sort(running_.begin(), running_.end(),
            [](const Choice* a, const Choice* b) { return RanksBefore(*a, *b); });
}

// Choices that have computed a hole return to the queue, where the blocks after it are loaded.
void Admission::PauseAfterHoles() {
  for (size_t i = running_.size(); i-- > 0;) {
    Choice& choice = *running_[i];
    if (choice.pause_at == 0 || kv_.computed(choice.kv) < choice.pause_at) continue;
    choice.computed_before = choice.paused_at * kv_.layout().block_tokens;
    StopRunning(choice);
    Enqueue(choice);
    ++counters_.holes;
  }
}

bool Admission::WaitsForMoreRequests(TimeUs now) {
  if (running_.empty() && !queue_.empty() && options_.batch_wait_us > 0) {
    if (wait_until_ == kNever) wait_until_ = now + options_.batch_wait_us;
    if (now < wait_until_ && queue_.size() < options_.max_batch) return true;
  }
  wait_until_ = kNever;
  return false;
}

int64_t Admission::BestPriority() const {
  int64_t best = INT64_MAX;
  for (const Choice* choice : queue_) {
    best = std::min<int64_t>(best, choice->request->want.priority);
  }
  for (const Choice* choice : running_) best = std::min(best, choice->effective_rank());
  return best;
}

int64_t Admission::QueuePriority(const Choice& choice, TimeUs now, int64_t best) const {
  const int64_t base = choice.request->want.priority;
  const int64_t aged = base - (now - choice.request->submitted_at) / options_.ageing_us;
  // Waiting improves a request's priority at most to the best that waits or runs. Among equal
  // priorities the fair shares of tenants decide, however long a request has waited.
  return std::max(aged, std::min(base, best));
}

ptrdiff_t Admission::CountRunningOfClient(const GenerateRequest& want) const {
  return std::count_if(running_.begin(), running_.end(), [&](const Choice* other) {
    return other->request->want.tenant == want.tenant && other->request->want.client == want.client;
  });
}

Choice* Admission::NextInLine(TimeUs now) {
  const int64_t best = BestPriority();
  const auto before = [&](const Choice& a, const Choice& b) {
    const int64_t priority_a = QueuePriority(a, now, best);
    const int64_t priority_b = QueuePriority(b, now, best);
    if (priority_a != priority_b) return priority_a < priority_b;
    const uint32_t share_a = tenant_running_[a.request->want.tenant];
    const uint32_t share_b = tenant_running_[b.request->want.tenant];
    if (share_a != share_b) return share_a < share_b;
    const GenerateRequest &want_a = a.request->want, &want_b = b.request->want;
    const ptrdiff_t lead = want_a.client == want_b.client
                               ? 0
                               : CountRunningOfClient(want_a) - CountRunningOfClient(want_b);
    return lead != 0 ? lead < 0 : CameBefore(a, b);
  };
  while (true) {
    Choice* first = nullptr;
    for (Choice* choice : queue_) {
      if (!choice->waits() && (first == nullptr || before(*choice, *first))) first = choice;
    }
    // Check only the first in line for whether it must wait: the check looks up its whole prompt.
    if (first == nullptr) return nullptr;
    if (WaitsForAnother(*first)) continue;
    first->waits_for_stores = WaitsForStores(*first, now);
    if (!first->waits_for_stores) return first;
    if (first->short_of_memory) return nullptr;  // The others would take the memory that it needs.
  }
}

bool Admission::WaitsForAnother(Choice& choice) {
  const GenerateRequest& want = choice.request->want;
  if (in_flight_.empty() || want.needs_every_row()) return false;
  const uint32_t block = AwaitableBlock(choice);
  const Choice* owner = block < want.names.size() ? in_flight_.OwnerOf(want.names[block]) : nullptr;
  if (owner == nullptr || owner == &choice) return false;
  choice.awaited = want.names[block];
  if (owner->state != Choice::State::kRunning) return true;
  ++counters_.dedupe_waits;
  if (Checkpoints* checkpoints = kv_.checkpoints()) {
    checkpoints->Request(owner->kv, (block + 1) * kv_.layout().block_tokens);
  }
  return true;
}

// The block that a choice waits for if it is in flight: the first that the cache lacks. With states
// only a checkpoint helps, so it is the last block in flight at whose end the choice could start.
uint32_t Admission::AwaitableBlock(const Choice& choice) const {
  const uint32_t block_tokens = kv_.layout().block_tokens;
  const uint32_t first = kv_.MatchTokens(choice.prompt()) / block_tokens;
  if (!kv_.layout().has_states()) return first;
  const std::vector<BlockHash>& names = choice.request->want.names;
  const auto count = static_cast<uint32_t>(names.size());
  for (uint32_t block = std::min(count, (choice.known_tokens() - 1) / block_tokens);
       block-- > first;) {
    if (in_flight_.OwnerOf(names[block]) != nullptr) return block;
  }
  return count;
}

bool Admission::MayLoad(const Choice& choice) const {
  const GenerateRequest& want = choice.request->want;
  return loader_.has_stores() && !want.no_store && !want.needs_every_row();
}

bool Admission::WaitsForStores(Choice& choice, TimeUs now) {
  if (!MayLoad(choice)) return false;
  if (!loader_.Began(choice) && !choice.short_of_memory) {
    // A choice without a place could not start, and what was loaded for it would be evicted again.
    const size_t places = options_.max_batch - running_.size();
    if (places == 0 && VictimFor(choice) == nullptr) return false;
    choice.short_of_memory = !kv_.HasRoomFor(choice.prompt());
    if (!choice.short_of_memory) {
      // As many loads as there are places, so that they do not take the memory from each other.
      if (places > 0 && loader_.CountNotAwaiting() >= places) return true;
      loader_.Begin(choice, now);
    }
  }
  if (loader_.Began(choice)) {
    if (loader_.Waits(choice, now)) return true;
    // A choice that fits and still has no room for its load starts without it.
    if (choice.short_of_memory || !loader_.LackedMemory(choice)) return false;
    PostponeLoading(choice, now);
  }
  // TryStart would take the memory of the loads before it in line.
  return std::any_of(queue_.begin(), queue_.end(), [this](const Choice* other) {
    return other->waits_for_stores && loader_.Began(*other);
  });
}

void Admission::PostponeLoading(Choice& choice, TimeUs now) {
  loader_.End(choice, now);
  choice.short_of_memory = true;
}

void Admission::InheritPriorities(TimeUs now) {
  for (Choice* choice : running_) choice->inherited_rank = INT64_MAX;
  const int64_t best = BestPriority();
  for (const Choice* waiter : queue_) {
    Choice* owner = waiter->awaited.has_value() ? in_flight_.OwnerOf(*waiter->awaited) : nullptr;
    if (owner == nullptr || owner->state != Choice::State::kRunning) continue;
    owner->inherited_rank = std::min(owner->inherited_rank, QueuePriority(*waiter, now, best));
  }
}

// Starting.

bool Admission::TryStart(Choice& choice, TimeUs now) {
  const GenerateRequest& want = choice.request->want;
  const int64_t rank = QueuePriority(choice, now, BestPriority());
  const auto make_room = [&] {
    Choice* victim = VictimFor(choice);
    if (victim != nullptr) Preempt(*victim);
    return victim != nullptr;
  };
  if (running_.size() >= options_.max_batch && !make_room()) return false;
  // The cache has sequences for the whole batch beside those that the loader holds.
  const std::optional<SequenceId> id =
      kv_.Open(choice.prompt(), want.length_given ? choice.sequence->max_tokens() : 0,
               /*reuse=*/!want.needs_every_row());
  KV_CHECK(id.has_value());
  std::erase(queue_, &choice);
  Run(choice, *id, rank);
  while (!FitsNow()) {
    if (loader_.GiveUpMemory(now) || make_room()) continue;
    StopRunning(choice);
    Enqueue(choice);
    // Until there is room, the cache may evict blocks that the stores were not asked for.
    for (Choice* queued : queue_) {
      if (!queued->waits_for_stores && loader_.Began(*queued)) PostponeLoading(*queued, now);
    }
    return false;
  }
  if (MayLoad(choice) && !loader_.Began(choice)) {
    loader_.Begin(choice, now);
    choice.waits_for_stores = loader_.Waits(choice, now);
    if (choice.waits_for_stores) {
      StopRunning(choice);
      Enqueue(choice);
      return false;
    }
  }
  choice.short_of_memory = false;
  CountStart(choice, now);
  saver_.Start(choice, now);
  in_flight_.Add(choice, want.names, choice.first_computed, SIZE_MAX);
  return true;
}

bool Admission::FitsNow() {
  // A choice that runs alone fits: Submit has checked that, and all other blocks can be evicted.
  return running_.size() <= 1 || FitsStepsOf(options_.max_batch_tokens);
}

bool Admission::FitsStepsOf(uint32_t rows) {
  demands_.clear();
  for (const Choice* choice : running_) {
    demands_.push_back(
        {choice->kv, choice->known_tokens() + std::min(choice->sequence->room(), 1u)});
  }
  return kv_.FitsTogether(demands_, rows);
}

// Notes how much of its tokens a choice that has just started found in the cache, and from where.
void Admission::CountStart(Choice& choice, TimeUs now) {
  const uint32_t computed = kv_.computed(choice.kv);
  counters_.recomputed_tokens += std::max(choice.computed_before, computed) - computed;
  const uint32_t before = std::min(computed, std::exchange(choice.computed_before, 0));
  ActiveRequest& request = *choice.request;
  const bool first = request.admitted_at < 0;
  const bool after_hole = std::exchange(choice.pause_at, 0) != 0 && request.first_token_at < 0;
  if (first) request.divergence = kv_.DivergedAt(choice.prompt());
  const StoreLoader::Result loaded = loader_.End(choice, now);
  // Each pause is later than the one before, so that evictions cannot make it go in circles.
  const KvLayout& layout = kv_.layout();
  if (loaded.pause_at > std::max(choice.paused_at, computed / layout.block_tokens)) {
    choice.paused_at = loaded.pause_at;
    // A staged block gets its name one token later, and the prompt's last token needs a step.
    const uint32_t tokens = loaded.pause_at * layout.block_tokens + (layout.staged() ? 1 : 0);
    if (tokens < choice.known_tokens()) choice.pause_at = tokens;
  }
  if (loaded.fork_at != 0) kv_.NoteFork(choice.kv, loaded.fork_at * layout.block_tokens);
  if (first) {
    request.admitted_at = now;
    counters_.prompt_tokens += request.summary.prompt_tokens;
    if (layout.has_states() && !request.want.needs_every_row()) {
      request.summary.stateless_tokens =
          std::max(kv_.MatchKvTokens(choice.prompt()), computed) - computed;
    }
    counters_.stateless_tokens += request.summary.stateless_tokens;
  }
  if (first || after_hole) CountStores(choice, computed - before, loaded);
}

// Adds `reused` tokens to those of the request, and says which of them came from which store.
void Admission::CountStores(Choice& choice, uint32_t reused, const StoreLoader::Result& loaded) {
  RequestSummary& summary = choice.request->summary;
  reused = std::min(reused, summary.prompt_tokens - summary.cached_tokens);
  // Do not count tokens that were loaded but evicted before the choice started: it computes them.
  StoredTokens stored = loaded.tokens;
  uint64_t left = reused;
  for (uint64_t* each : {&stored.host, &stored.disk, &stored.remote}) {
    *each = std::min(*each, left);
    left -= *each;
  }
  summary.cached_tokens += reused;
  summary.stored_tokens += stored;
  counters_.cached_tokens += reused;
  counters_.stored_tokens += stored;
  for (size_t kind = 0; kind < loaded.skips.size(); ++kind) {
    const StoreSkip skip = loaded.skips[kind];
    if (skip == StoreSkip::kNone || skip == summary.store_skips[kind]) continue;
    ++counters_.store_skips[kind][static_cast<size_t>(skip)];
    summary.store_skips[kind] = skip;
  }
}

bool Admission::Fork(const Choice& stem, Choice& sibling, std::vector<KvCopy>* copies) {
  const std::optional<SequenceId> id = kv_.Fork(stem.kv, copies);
  if (!id.has_value()) return false;
  Run(sibling, *id, stem.rank);
  saver_.Fork(stem, sibling);
  return true;
}

void Admission::Run(Choice& choice, SequenceId id, int64_t rank) {
  choice.state = Choice::State::kRunning;
  choice.kv = id;
  choice.rank = rank;
  choice.inherited_rank = INT64_MAX;
  choice.first_computed = kv_.computed(id) / kv_.layout().block_tokens;
  running_.push_back(&choice);
  ++tenant_running_[choice.request->want.tenant];
}

// Stopping.

Choice* Admission::WorstRunning() const {
  Choice* worst = nullptr;
  for (Choice* choice : running_) {
    if (!choice->planned && (worst == nullptr || RanksBefore(*worst, *choice))) worst = choice;
  }
  return worst;
}

// The running choice that must make way for one that is being admitted; nullptr if there is none.
Choice* Admission::VictimFor(const Choice& choice) const {
  Choice* worst = WorstRunning();
  if (worst == nullptr || worst == &choice) return nullptr;
  return worst->effective_rank() > choice.request->want.priority ? worst : nullptr;
}

bool Admission::FreeMemoryFor(const Choice& choice, TimeUs now) {
  if (loader_.GiveUpMemory(now)) return true;
  Choice* worst = WorstRunning();
  if (worst == nullptr || !RanksBefore(choice, *worst)) return false;
  Preempt(*worst);
  return true;
}

void Admission::Preempt(Choice& choice) {
  choice.computed_before = kv_.computed(choice.kv);
  if (choice.pause_at != 0) choice.paused_at = 0;  // It may plan the same pause again.
  saver_.Stop(choice, /*preempted=*/true);
  StopRunning(choice);
  Enqueue(choice);
  ++choice.request->summary.preemptions;
  ++counters_.preemptions;
}

void Admission::Finish(Choice& choice, TimeUs now) {
  if (choice.state == Choice::State::kRunning) {
    saver_.Stop(choice, /*preempted=*/false);
    StopRunning(choice);
  } else if (choice.state == Choice::State::kQueued) {
    loader_.End(choice, now);
    std::erase(queue_, &choice);
  }
  choice.state = Choice::State::kDone;
}

void Admission::StopRunning(Choice& choice) {
  KV_CHECK(choice.state == Choice::State::kRunning);
  in_flight_.Remove(choice, choice.request->want.names, 0, SIZE_MAX);
  kv_.Close(choice.kv);
  std::erase(running_, &choice);
  --tenant_running_[choice.request->want.tenant];
  choice.planned = false;
  choice.drafter.reset();
}

void Admission::CheckInvariants() const {
  std::vector<uint32_t> tenants(tenant_running_.size());
  size_t in_flight = 0;
  for (const Choice* choice : running_) {
    KV_CHECK(choice->state == Choice::State::kRunning && !loader_.Began(*choice));
    KV_CHECK_GT(choice->remaining(kv_), 0u);
    ++tenants[choice->request->want.tenant];
    in_flight += in_flight_.CountOf(*choice);
  }
  for (const Choice* choice : queue_) {
    KV_CHECK(choice->state == Choice::State::kQueued);
    if (loader_.Began(*choice)) in_flight += in_flight_.CountOf(*choice);
  }
  KV_CHECK(tenants == tenant_running_);
  KV_CHECK_EQ(in_flight, in_flight_.size());
  KV_CHECK_LE(running_.size(), options_.max_batch);
  KV_CHECK_EQ(running_.size() + loader_.held_sequences(), kv_.open_sequences());
}

}  // namespace kvasir
