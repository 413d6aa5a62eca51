#include "engine/scheduler/admission.h"

#include <algorithm>
#include <optional>
#include <tuple>
#include <utility>

#include "base/check.h"
#include "request/reported_skip.h"

namespace kvasir {
namespace {

// How long the stores may take to copy the last blocks of a choice that has given way: for another
// key's first place, and otherwise.
constexpr TimeUs kShortSaveUs = 300'000, kLongSaveUs = 2'000'000;

bool CameBefore(const Choice& a, const Choice& b) {
  if (a.request != b.request) return a.request->arrival < b.request->arrival;
  return a.index < b.index;
}

bool HasPriorityOver(const Choice& a, const Choice& b) {
  if (a.effective_rank() != b.effective_rank()) return a.effective_rank() < b.effective_rank();
  return CameBefore(a, b);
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
                              MarksWithin(want.marks, begin, block_tokens)));
  }
}

}  // namespace

bool RanksBefore(const Choice& a, const Choice& b) {
  const auto order = [](const Choice& choice) {
    return std::tuple(choice.place_in_key > 0, choice.place_in_client > 0, choice.effective_rank(),
                      choice.place_in_key);
  };
  return order(a) != order(b) ? order(a) < order(b) : CameBefore(a, b);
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
  suspended_.reserve(MaxSuspended(options.max_batch) + 1);
  demands_.reserve(options.max_batch + suspended_.capacity());
}

// The queue.

void Admission::Enqueue(Choice& choice) {
  if (choice.request->party == nullptr) turns_.Join(*choice.request);
  NameKnownBlocks(choice, kv_.layout().block_tokens);
  choice.state = Choice::State::kQueued;
  queue_.push_back(&choice);
}

void Admission::Dequeue(Choice& choice) {
  std::erase(queue_, &choice);
  std::erase(suspended_, &choice);
  choice.suspended = choice.keeps_memory = choice.has_overtaken = false;
}

void Admission::Admit(TimeUs now) {
  turns_.Advance(queue_, now);
  PauseAfterHoles();
  blocked_ = nullptr;
  for (Choice* choice : running_) choice->yields = false;
  for (Choice* choice : queue_) {
    if (choice->awaited.has_value() && in_flight_.OwnerOf(*choice->awaited) == nullptr) {
      choice->awaited.reset();
    }
    choice->waits_for_stores = choice->is_passed = false;
  }
  if (WaitsForMoreRequests(now)) return;
  // Finding the next in line reads the whole queue, so hundreds of keys must not each try in vain.
  const auto may_start = [&](const Choice* choice) {
    if (choice->is_passed) return false;
    return loader_.Began(*choice) || OwnVictimFor(*choice) != nullptr || MayFindPlace(*choice, now);
  };
  while (Choice* next = WaitsForSaves(now) ? nullptr : NextInLine(now)) {
    const Start start = TryStart(*next, now);
    if (start == Start::kWaitsForStores) break;
    if (start != Start::kDone) PassOver(*next, start);
    if (start == Start::kNoPlace && is_full() && std::ranges::none_of(queue_, may_start)) break;
  }
  InheritPriorities(now);
  RankRunning();
}

// The client's other choices wait behind this one, unless they have their memory and it lacks that.
void Admission::PassOver(Choice& choice, Start failure) {
  const bool lacks_memory = failure == Start::kNoMemory;
  if (lacks_memory && blocked_ == nullptr) blocked_ = &choice;
  for (Choice* other : queue_) {
    if (other->request->party != choice.request->party) continue;
    other->is_passed |= !(lacks_memory && other->suspended);
  }
}

bool Admission::allows_forks() const {
  return (blocked_ == nullptr || blocked_->request->party->places > 0) &&
         std::ranges::none_of(suspended_, &Choice::keeps_memory);
}

void Admission::RankRunning() {
  std::sort(running_.begin(), running_.end(),
            [](const Choice* a, const Choice* b) { return HasPriorityOver(*a, *b); });
  for (size_t i = 0; i < running_.size(); ++i) {
    Choice& choice = *running_[i];
    choice.place_in_key = choice.place_in_client = 0;
    for (const Choice* before : std::span(running_).first(i)) {
      choice.place_in_key += before->request->want.tenant == choice.request->want.tenant ? 1 : 0;
      choice.place_in_client += before->request->party == choice.request->party ? 1 : 0;
    }
  }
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

void Admission::FindBestPriorities() {
  for (const Choice* choice : queue_) choice->request->party->best_priority = INT64_MAX;
  for (const Choice* choice : queue_) {
    int64_t& best = choice->request->party->best_priority;
    best = std::min<int64_t>(best, choice->request->want.priority);
  }
  for (const Choice* choice : running_) {
    int64_t& best = choice->request->party->best_priority;
    best = std::min(best, choice->effective_rank());
  }
}

// Waiting improves a request's priority at most to the best of its own client, so that it gains
// nothing against other keys. REQUIRES: FindBestPriorities has seen the choice.
int64_t Admission::QueuePriority(const Choice& choice, TimeUs now) const {
  const ActiveRequest& request = *choice.request;
  const int64_t aged = request.want.priority - (now - request.submitted_at) / options_.ageing_us;
  return std::max(aged, request.party->best_priority);
}

// Finds the first choice of each key, and then the first of those.
Choice* Admission::FirstInLine(TimeUs now) {
  const auto keep_first = [&](Choice* choice, Choice*& first, bool of_keys) {
    const auto order = [&](const Choice& one) {
      const Party& party = of_keys ? *one.request->party->parent : *one.request->party;
      return std::tuple(!one.has_overtaken, turns_.StandingOf(party, QueuePriority(one, now)),
                        one.request->arrival, one.index);
    };
    if (first == nullptr || order(*choice) < order(*first)) first = choice;
  };
  for (const Choice* choice : queue_) choice->request->party->parent->first_in_line = nullptr;
  for (Choice* choice : queue_) {
    if (choice->waits() || choice->is_passed) continue;
    if (blocked_ == nullptr || choice->suspended || turns_.MayOvertake(*choice, *blocked_)) {
      keep_first(choice, choice->request->party->parent->first_in_line, /*of_keys=*/false);
    }
  }
  Choice* first = nullptr;
  for (Choice* choice : queue_) {
    if (choice == choice->request->party->parent->first_in_line) {
      keep_first(choice, first, /*of_keys=*/true);
    }
  }
  return first;
}

Choice* Admission::NextInLine(TimeUs now) {
  FindBestPriorities();
  while (true) {
    Choice* first = FirstInLine(now);
    // Check only the first in line for whether it must wait: the check looks up its whole prompt.
    if (first == nullptr || first->suspended) return first;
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
  const size_t places = options_.max_batch - running_.size();
  if (!MayLoad(choice)) {
    // It must not take the place for which another key is loading.
    const auto is_ahead = [&choice](const Choice* other) {
      return other->waits_for_stores && other->request->party != choice.request->party;
    };
    return places > 0 && std::cmp_greater_equal(std::ranges::count_if(queue_, is_ahead), places);
  }
  if (!loader_.Began(choice) && !choice.short_of_memory) {
    // A choice without a place could not start, and what was loaded for it would be evicted again.
    if (places == 0 && OwnVictimFor(choice) == nullptr) return false;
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
  choice.has_overtaken = false;
}

void Admission::InheritPriorities(TimeUs now) {
  for (Choice* choice : running_) choice->inherited_rank = INT64_MAX;
  FindBestPriorities();
  for (const Choice* waiter : queue_) {
    Choice* owner = waiter->awaited.has_value() ? in_flight_.OwnerOf(*waiter->awaited) : nullptr;
    if (owner == nullptr || owner->state != Choice::State::kRunning) continue;
    owner->inherited_rank = std::min(owner->inherited_rank, QueuePriority(*waiter, now));
  }
}

// Starting.

Admission::Start Admission::TryStart(Choice& choice, TimeUs now) {
  const int64_t rank = QueuePriority(choice, now);
  if (is_full() && !PreemptOwn(choice) && !MayFindPlace(choice, now)) return Start::kNoPlace;
  const bool resumes = choice.suspended;
  if (resumes && !FindPlace(choice, now)) return Start::kNoPlace;
  if (!resumes) {
    if (const Start opened = Open(choice, now); opened != Start::kDone) return opened;
  }
  // This comes last, so that the other choice runs on while this one waits for the stores.
  if (is_full()) SuspendFor(choice);
  Dequeue(choice);
  Run(choice, choice.kv, rank);
  if (!resumes) {
    choice.first_computed = kv_.computed(choice.kv) / kv_.layout().block_tokens;
    choice.short_of_memory = false;
    CountStart(choice, now);
    saver_.Start(choice, now);
  }
  const uint32_t passed_blocks = resumes ? kv_.passed_blocks(choice.kv) : choice.first_computed;
  in_flight_.Add(choice, choice.request->want.names, passed_blocks, SIZE_MAX);
  return Start::kDone;
}

// Leaves choice.kv open only if the choice can start.
Admission::Start Admission::Open(Choice& choice, TimeUs now) {
  const GenerateRequest& want = choice.request->want;
  const auto open = [&] {
    return kv_.Open(choice.prompt(), want.length_given ? choice.sequence->max_tokens() : 0,
                    /*reuse=*/!want.needs_every_row());
  };
  std::optional<SequenceId> id = open();
  for (; !id.has_value(); id = open()) {
    if (!loader_.GiveUpMemory(now) && !PreemptOther(choice, Need::kPlace, now))
      return Start::kNoMemory;
  }
  choice.kv = *id;
  const Start prepared = Prepare(choice, now);
  if (prepared != Start::kDone) kv_.Withdraw(choice.kv, choice.prompt());
  return prepared;
}

// Makes room for an open choice, and asks the stores if it has not done so.
Admission::Start Admission::Prepare(Choice& choice, TimeUs now) {
  while (!FitsWithOthers(choice, std::ranges::any_of(suspended_, &Choice::keeps_memory))) {
    if (loader_.GiveUpMemory(now) || PreemptOwn(choice) || PreemptOther(choice, Need::kMemory, now))
      continue;
    // Until there is room, the cache may evict blocks that the stores were not asked for.
    for (Choice* queued : queue_) {
      if (!queued->waits_for_stores && loader_.Began(*queued)) PostponeLoading(*queued, now);
    }
    return Start::kNoMemory;
  }
  if (!FindPlace(choice, now)) {
    if (loader_.Began(choice)) PostponeLoading(choice, now);
    return Start::kNoPlace;
  }
  if (WaitsForSaves(now)) return Start::kWaitsForStores;
  if (!MayLoad(choice) || loader_.Began(choice)) return Start::kDone;
  loader_.Begin(choice, now);
  choice.waits_for_stores = loader_.Waits(choice, now);
  choice.has_overtaken = blocked_ != nullptr;
  return choice.waits_for_stores ? Start::kWaitsForStores : Start::kDone;
}

void Admission::AddDemand(const Choice& choice, bool to_its_end) {
  const uint32_t room = choice.sequence->room();
  const uint32_t tokens = choice.known_tokens() + (to_its_end ? room : std::min(room, 1U));
  demands_.push_back({choice.kv, std::min(tokens, kv_.max_sequence_tokens())});
}

void Admission::ListOpenDemands(bool to_their_ends) {
  demands_.clear();
  for (const Choice* choice : running_) AddDemand(*choice, to_their_ends);
  for (const Choice* choice : suspended_) AddDemand(*choice, to_their_ends);
}

bool Admission::FitsStepsOf(uint32_t rows) {
  ListOpenDemands(/*to_their_ends=*/false);
  return kv_.FitsTogether(demands_, rows);
}

// REQUIRES: choice.kv is open.
bool Admission::FitsWithOthers(const Choice& choice, bool to_their_ends) {
  demands_.clear();
  for (const Choice* other : running_) AddDemand(*other, to_their_ends);
  for (const Choice* other : suspended_) {
    if (other != &choice) AddDemand(*other, to_their_ends);
  }
  AddDemand(choice, to_their_ends);
  // A choice that runs alone fits: Submit has checked that, and all other blocks can be evicted.
  return demands_.size() == 1 || kv_.FitsTogether(demands_, options_.max_batch_tokens);
}

// Notes how much of its tokens a choice that has just started found in the cache, and from where.
void Admission::CountStart(Choice& choice, TimeUs now) {
  const uint32_t computed = kv_.computed(choice.kv);
  counters_.recomputed_tokens += std::max(choice.computed_before, computed) - computed;
  choice.request->keeps_memory |= choice.computed_before >= computed + kv_.layout().block_tokens;
  const uint32_t before = std::min(computed, std::exchange(choice.computed_before, 0));
  ActiveRequest& request = *choice.request;
  const bool first = request.admitted_at < 0;
  if (request.is_continued && !choice.has_run && choice.pause_at == 0) {
    request.summary.recomputed_tokens += choice.known_tokens() - 1 - computed;
  }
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
    const StoreSkip earlier = summary.store_skips[kind];
    if (skip == StoreSkip::kNone || skip == earlier) continue;
    // A store removes the blocks that have failed, so after a hole it only says that it lacks them.
    if (skip == StoreSkip::kNotHeld && earlier != StoreSkip::kNone) continue;
    ++counters_.store_skips[kind][static_cast<size_t>(skip)];
    summary.store_skips[kind] = ReportedSkip(earlier, skip);
  }
}

bool Admission::Fork(const Choice& stem, Choice& sibling, std::vector<KvCopy>* copies) {
  const std::optional<SequenceId> id = kv_.Fork(stem.kv, copies);
  if (!id.has_value()) return false;
  Run(sibling, *id, stem.rank);
  sibling.first_computed = kv_.computed(*id) / kv_.layout().block_tokens;
  sibling.has_run = true;
  saver_.Fork(stem, sibling);
  return true;
}

void Admission::Run(Choice& choice, SequenceId id, int64_t rank) {
  choice.state = Choice::State::kRunning;
  choice.kv = id;
  choice.rank = rank;
  choice.inherited_rank = INT64_MAX;
  choice.place_in_client = choice.request->party->places;
  choice.place_in_key = choice.request->party->parent->places;
  running_.push_back(&choice);
  turns_.TakePlace(choice);
}

// Giving way to other keys.

// The running choice whose place is taken first; nullptr if the choice may take none.
Choice* Admission::OtherVictimFor(const Choice& choice) const {
  Choice* worst = nullptr;
  for (Choice* holder : running_) {
    if (turns_.ClaimOn(choice, *holder) == Turns::Claim::kNone) continue;
    if (worst == nullptr || RanksBefore(*worst, *holder)) worst = holder;
  }
  return worst;
}

// False if FindPlace is sure to fail in the full batch. That spares a lookup of the prompt, which each
// waiting key would repeat at every step, and which counts as a use of its blocks.
bool Admission::MayFindPlace(const Choice& choice, TimeUs now) {
  const Choice* victim = OtherVictimFor(choice);
  if (victim == nullptr) return false;
  if (choice.suspended || loader_.Began(choice)) return true;
  if (MayHoldAnotherSuspended(choice)) {
    if (turns_.ClaimOn(choice, *victim) != Turns::Claim::kLastPlace) return true;
    ListOpenDemands(/*to_their_ends=*/true);
    if (kv_.FitsTogether(demands_, options_.max_batch_tokens)) return true;
  }
  return std::ranges::any_of(
      running_, [&](Choice* holder) { return MayPreemptFor(choice, *holder, Need::kPlace, now); });
}

// Whether a place is free now, or SuspendFor can free one. REQUIRES: choice.kv is open.
bool Admission::FindPlace(const Choice& choice, TimeUs now) {
  return !is_full() || MaySuspendFor(choice) || PreemptOther(choice, Need::kPlace, now);
}

bool Admission::MayHoldAnotherSuspended(const Choice& choice) const {
  const size_t others = suspended_.size() - (choice.suspended ? 1 : 0);
  return others < MaxSuspended(options_.max_batch) &&
         running_.size() + others < kv_.max_computing();
}

bool Admission::MaySuspendFor(const Choice& choice) {
  const Choice* victim = OtherVictimFor(choice);
  if (victim == nullptr || !MayHoldAnotherSuspended(choice)) return false;
  // A key's only sequence could be suspended for long, while the others grow into its memory.
  return turns_.ClaimOn(choice, *victim) != Turns::Claim::kLastPlace ||
         FitsWithOthers(choice, /*to_their_ends=*/true);
}

// REQUIRES: MaySuspendFor.
void Admission::SuspendFor(const Choice& choice) {
  Choice& victim = *OtherVictimFor(choice);
  victim.keeps_memory = turns_.ClaimOn(choice, victim) == Turns::Claim::kLastPlace;
  LeaveBatch(victim);
  victim.state = Choice::State::kQueued;
  victim.suspended = victim.is_passed = true;
  queue_.push_back(&victim);
  suspended_.push_back(&victim);
  ++counters_.yields;
}

// If the holder only lacks a block border, this also makes it stop at the next one.
bool Admission::MayPreemptFor(const Choice& choice, Choice& holder, Need need, TimeUs now) {
  const Turns::Claim claim = turns_.ClaimOn(choice, holder);
  if (claim == Turns::Claim::kNone || (holder.suspended && need == Need::kPlace)) return false;
  if (!holder.has_run) return true;
  if (holder.request->keeps_memory || holder.request->want.needs_every_row()) return false;
  const bool stays_cached = need == Need::kPlace && claim >= Turns::Claim::kFirstPlace;
  if (!stays_cached && !saver_.IsStored(holder, now)) return false;
  holder.yields = true;
  return claim == Turns::Claim::kUrgent ||
         Choice::BeyondBorder(kv_.layout(), kv_.computed(holder.kv)) == 0;
}

bool Admission::PreemptOther(const Choice& choice, Need need, TimeUs now) {
  Choice* victim = nullptr;
  for (const std::vector<Choice*>* holders : {&suspended_, &running_}) {
    if (victim != nullptr) break;
    for (Choice* holder : *holders) {
      if (!MayPreemptFor(choice, *holder, need, now)) continue;
      if (victim == nullptr || RanksBefore(*victim, *holder)) victim = holder;
    }
  }
  if (victim == nullptr) return false;
  const Turns::Claim claim = turns_.ClaimOn(choice, *victim);
  if (claim != Turns::Claim::kUrgent && victim->has_run) {
    saves_until_ = now + (claim == Turns::Claim::kFirstPlace ? kShortSaveUs : kLongSaveUs);
  }
  Turns::Owe(choice, *victim);
  Preempt(*victim);
  victim->is_passed = true;  // So every round ends, however the claims of keys and clients combine.
  ++counters_.yields;
  return true;
}

// Stopping.

Choice* Admission::WorstRunning() const {
  Choice* worst = nullptr;
  for (Choice* choice : running_) {
    if (!choice->planned && (worst == nullptr || RanksBefore(*worst, *choice))) worst = choice;
  }
  return worst;
}

// The running choice of the same client that must make way; nullptr if there is none.
Choice* Admission::OwnVictimFor(const Choice& choice) const {
  Choice* worst = nullptr;
  for (Choice* own : running_) {
    if (own->request->party != choice.request->party) continue;
    if (own->effective_rank() <= choice.request->want.priority) continue;
    if (worst == nullptr || HasPriorityOver(*worst, *own)) worst = own;
  }
  return worst;
}

bool Admission::PreemptOwn(const Choice& choice) {
  Choice* victim = OwnVictimFor(choice);
  if (victim != nullptr) Preempt(*victim);
  return victim != nullptr;
}

bool Admission::FreeMemoryFor(const Choice& choice, TimeUs now) {
  if (loader_.GiveUpMemory(now)) return true;
  if (!suspended_.empty()) {
    Preempt(**std::ranges::min_element(suspended_, {}, &Choice::keeps_memory));
    return true;
  }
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
  if (&choice == blocked_) blocked_ = nullptr;
  if (choice.state == Choice::State::kRunning || choice.suspended) {
    saver_.Stop(choice, /*preempted=*/false);
    StopRunning(choice);
  } else if (choice.state == Choice::State::kQueued) {
    loader_.End(choice, now);
    Dequeue(choice);
  }
  choice.state = Choice::State::kDone;
}

void Admission::LeaveBatch(Choice& choice) {
  KV_CHECK(choice.state == Choice::State::kRunning);
  in_flight_.Remove(choice, choice.request->want.names, 0, SIZE_MAX);
  std::erase(running_, &choice);
  Turns::LeavePlace(choice);
  choice.planned = false;
  choice.drafter.reset();
}

// Closes the sequence of a running or suspended choice.
void Admission::StopRunning(Choice& choice) {
  choice.suspended ? Dequeue(choice) : LeaveBatch(choice);
  kv_.Close(choice.kv);
}

void Admission::CheckInvariants() const {
  size_t in_flight = 0;
  for (const Choice* choice : running_) {
    KV_CHECK(choice->state == Choice::State::kRunning && !loader_.Began(*choice));
    KV_CHECK_GT(choice->remaining(kv_), 0u);
    const Party* party = choice->request->party;
    const auto is_own = [party](const Choice* other) { return other->request->party == party; };
    KV_CHECK(std::cmp_equal(party->places, std::ranges::count_if(running_, is_own)));
    in_flight += in_flight_.CountOf(*choice);
  }
  for (const Choice* choice : queue_) {
    KV_CHECK(choice->state == Choice::State::kQueued);
    if (loader_.Began(*choice)) in_flight += in_flight_.CountOf(*choice);
  }
  KV_CHECK(std::cmp_equal(suspended_.size(), std::ranges::count_if(queue_, &Choice::suspended)));
  KV_CHECK_EQ(in_flight, in_flight_.size());
  KV_CHECK_LE(running_.size(), options_.max_batch);
  KV_CHECK_EQ(running_.size() + suspended_.size() + loader_.held_sequences(), kv_.open_sequences());
}

}  // namespace kvasir
