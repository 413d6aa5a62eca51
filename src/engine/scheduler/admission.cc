#include "engine/scheduler/admission.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "base/check.h"
#include "engine/scheduler/precedence.h"
#include "engine/scheduler/start_counts.h"

namespace kvasir {
namespace {

// Each decision reads the whole queue and looks up a prompt in the cache, so hundreds of waiting keys
// would slow down every step. After so many decisions of a round have failed, the rest of the queue
// waits without one.
constexpr uint32_t kMaxFailedDecisions = 8;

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

// Requests checkpoints where the answer within a scored prompt may begin. Such prompts come in sets
// that differ near their ends, as the answers of a multiple choice do. With checkpoints before the
// last eighth, quarter and half of the new text, the second prompt repeats little more than its
// answer's length. If `rival_count` choices make state slots scarce, fewer checkpoints are
// requested, because they would only evict those for which some of these choices wait.
void GuessAnswerStarts(const Choice& choice, size_t rival_count, KvCache& kv) {
  const uint32_t end = choice.request->summary.prompt_tokens;
  const uint32_t start = kv.MatchKvTokens(choice.prompt());
  size_t slots = kv.available_blocks(kv.layout().state_group()) / (2 * rival_count);
  for (uint32_t part = 8; part > 1 && slots > 0 && start < end; part /= 2, --slots) {
    const uint32_t border = (end - (end - start) / part) / kUnitTokens * kUnitTokens;
    if (border > start) kv.checkpoints()->Request(choice.kv, border);
  }
}

}  // namespace

Admission::Admission(const SchedulerOptions& options, KvCache& kv, BlocksInFlight& in_flight,
                     StoreLoader& loader, StoreSaver& saver, StoreProbes& probes,
                     SchedulerCounters& counters)
    : options_(options),
      kv_(kv),
      in_flight_(in_flight),
      loader_(loader),
      saver_(saver),
      probes_(probes),
      counters_(counters),
      lists_(options, kv, in_flight, turns_),
      order_(lists_, turns_, options.ageing_us),
      snapshot_{lists_, turns_, kv, in_flight, loader.has_stores()},
      policy_(options, snapshot_) {
  KV_CHECK_GT(options.max_batch, 0u);
}

// A round of admissions.

void Admission::Admit(TimeUs now) {
  snapshot_.now = now;
  // This comes first, because it returns choices to their lists, and Turns::Advance deletes each
  // party that has neither a queued choice nor a place.
  ForgetLastRound();
  turns_.Advance(lists_.queued(), now);
  JobTurn::Assign(lists_.running(), lists_.queued());
  PauseAfterHoles();
  // Loading choices have their places already, so they go on before any other is considered. One
  // that starts or returns to the queue leaves the list, and its successor takes its index.
  for (size_t i = 0; i < lists_.loading().size();) {
    Choice& choice = *lists_.loading()[i];
    AwaitOrLoad(choice);
    if (choice.state() == ChoiceState::kLoading) ++i;
  }
  UpdateBatchWait();
  if (wait_until_ != kNever) {
    for (Choice* choice : lists_.queued()) Wait(*choice, WaitReason::kPlace);
    return;
  }
  loader_.ListHeld(&snapshot_.loads);
  while (Choice* next = order_.Next(now)) {
    Apply(*next, policy_.Decide(*next));
    loader_.ListHeld(&snapshot_.loads);
  }
  if (const Choice* const growing = policy_.OnlyGrowing()) {
    for (Choice* choice : lists_.running()) {
      // A yielding choice is not paused. The growing one may stand at its own border and wait for
      // it, which would be a deadlock.
      if (choice != growing && choice->state() == ChoiceState::kRunning) {
        choice->waits_for = WaitReason::kMemory;
      }
    }
  }
  InheritUrgency();
  lists_.Rank();
}

// Undoes the pauses and waits of the last round. Those that are still needed are decided again, so
// no victim stays paused for a choice that has left the queue.
void Admission::ForgetLastRound() {
  snapshot_.blocked = nullptr;
  failed_count_ = 0;
  for (size_t i = lists_.running().size(); i-- > 0;) {
    Choice& choice = *lists_.running()[i];
    choice.waits_for = WaitReason::kNone;
    if (choice.state() == ChoiceState::kRunning) continue;
    lists_.Move(choice, HasPlace(choice.state()) ? ChoiceState::kRunning : ChoiceState::kSuspended);
  }
  for (Choice* choice : lists_.queued()) {
    if (choice->state() != ChoiceState::kAwaitingPrefix) {
      choice->waits_for = WaitReason::kNone;
    } else if (in_flight_.OwnerOf(choice->awaited) == nullptr) {
      Enqueue(*choice);
    }
  }
}

// A hole is a stretch of blocks that no store has. A choice that has computed its hole keeps its
// place, and loads the blocks after it.
void Admission::PauseAfterHoles() {
  for (size_t i = lists_.running().size(); i-- > 0;) {
    Choice& choice = *lists_.running()[i];
    if (HasComputedHole(choice)) PauseAfterHole(choice);
  }
}

bool Admission::HasComputedHole(const Choice& choice) const {
  return choice.pause_at != 0 && kv_.computed(choice.kv) >= choice.pause_at;
}

void Admission::PauseAfterHole(Choice& choice) {
  choice.computed_before = choice.paused_at * kv_.layout().block_tokens;
  probes_.Forget(choice);
  lists_.Move(choice, ChoiceState::kLoading);
  ++counters_.holes;
}

// With batch_wait_us, an idle engine lets requests gather, so that they start in one batch. The
// wait ends early when they would fill the batch.
void Admission::UpdateBatchWait() {
  if (lists_.place_count() == 0 && !queued().empty() && options_.batch_wait_us > 0) {
    if (wait_until_ == kNever) wait_until_ = now() + options_.batch_wait_us;
    if (now() < wait_until_ && queued().size() < options_.max_batch) return;
  }
  wait_until_ = kNever;
}

// Priority inheritance: a running choice becomes as urgent as the choices that wait for its blocks.
// A flex choice also runs at full speed while others wait for its memory. Slowing such a choice
// down would only prolong their wait.
void Admission::InheritUrgency() {
  const bool has_victims = std::ranges::any_of(
      running(), [](const Choice* one) { return one->state() != ChoiceState::kRunning; });
  const bool is_chat_blocked =
      snapshot_.blocked != nullptr && !snapshot_.blocked->request->want.flex;
  for (Choice* choice : lists_.running()) {
    choice->inherited_rank = INT64_MAX;
    // Once victims are chosen, only those on their way to a border delay the waiting choice.
    choice->holds_up_chat = has_victims ? RunsToBorder(choice->state()) : is_chat_blocked;
  }
  for (const Choice* waiter : lists_.queued()) {
    if (waiter->state() != ChoiceState::kAwaitingPrefix) continue;
    Choice* owner = in_flight_.OwnerOf(waiter->awaited);
    if (owner == nullptr || !IsInBatch(owner->state())) continue;
    owner->inherited_rank = std::min(owner->inherited_rank, order_.PriorityOf(*waiter, now()));
    owner->holds_up_chat |= !waiter->request->want.flex;
  }
}

// Applying a decision. Afterwards the choice runs or has a reason to wait, so every round ends.

void Admission::Apply(Choice& choice, const AdmissionDecision& decision) {
  if (decision.waits_for == WaitReason::kNone) return Start(choice, decision);
  if (decision.awaited_block.has_value()) return Await(choice, *decision.awaited_block);
  for (Choice* holder : decision.probed) probes_.AskForEarlierBlocks(*holder, now());
  Prepare(choice, decision);
  Wait(choice, decision.waits_for);
  HoldUpOthers(choice, decision);
}

void Admission::Wait(Choice& choice, WaitReason reason) {
  if (choice.waits_for != WaitReason::kNone) return;
  choice.waits_for = reason;
  // The choice may have asked the stores before it awaited a prefix. Their answer would grow stale
  // during this wait, so the choice asks again when it gets a place.
  if (!loader_.Began(choice)) return;
  loader_.End(choice, now());
  loader_.ListHeld(&snapshot_.loads);
}

// `choice` has to wait. Gives its reason to the queued choices that must not, or cannot, start
// before it, so that this round spends no decision on them.
void Admission::HoldUpOthers(Choice& choice, const AdmissionDecision& decision) {
  const bool lacks_memory = decision.waits_for == WaitReason::kMemory;
  if (lacks_memory && snapshot_.blocked == nullptr) {
    snapshot_.blocked = &choice;
    choice.blocked_at = std::min(choice.blocked_at, now());
  }
  ++failed_count_;
  const bool gives_up = failed_count_ >= kMaxFailedDecisions;
  const bool waits_for_goal = !lacks_memory && policy_.PlacesWithinGoal(choice) == 0;
  const auto may_start_first = [&](const Choice& other) {
    // A speed goal limits only chats.
    if (waits_for_goal && !other.request->want.is_chat()) return true;
    if (gives_up) return false;
    // If every choice that fits could start, a large request would never find enough memory.
    if (lacks_memory) return decision.may_be_passed && policy_.MayPass(other, choice);
    // A client's choices start in their order, but another client may have a better claim.
    if (other.request->party == choice.request->party) return false;
    // Keys that can find no place must not use up the round's decisions, or a chat could not take
    // the place of its own key's job. The round's first failure sorts them out.
    return failed_count_ > 1 || policy_.MayFindPlace(other);
  };
  for (Choice* other : lists_.queued()) {
    if (other->waits_for != WaitReason::kNone) continue;
    // A suspended choice has its memory, and may be the only one that can run.
    if (other->state() == ChoiceState::kSuspended) continue;
    if (!may_start_first(*other)) Wait(*other, decision.waits_for);
  }
}

// Lets the choice wait for a block that is in flight for another one. With recurrent layers a hit
// needs the state at that block's end, so the block's owner is asked for a checkpoint there.
void Admission::Await(Choice& choice, uint32_t block) {
  lists_.Move(choice, ChoiceState::kAwaitingPrefix);
  choice.awaited = choice.request->want.names[block];
  choice.waits_for = WaitReason::kPrefix;
  const Choice& owner = *in_flight_.OwnerOf(choice.awaited);
  if (!IsInBatch(owner.state())) return;
  ++counters_.dedupe_waits;
  if (Checkpoints* checkpoints = kv_.checkpoints()) {
    checkpoints->Request(owner.kv, (block + 1) * kv_.layout().block_tokens);
  }
}

// Lets each victim that must save its KV run to its next block border, and starts the save there.
// The victims keep their memory until a later round finds them all saved.
void Admission::Prepare(const Choice& choice, const AdmissionDecision& decision) {
  Choice* undrained = nullptr;  // A suspended victim that stands between two borders.
  for (Choice* victim : decision.victims) {
    if (!policy_.SavesFirst(*victim, choice)) continue;
    const bool is_at_border = Choice::BeyondBorder(kv_.layout(), kv_.computed(victim->kv)) == 0;
    if (is_at_border) probes_.SaveAll(*victim, now());
    if (IsInBatch(victim->state())) {
      lists_.Move(*victim, is_at_border ? ChoiceState::kSaving : ChoiceState::kYielding);
    } else if (!is_at_border) {
      undrained = victim;
    }
    if (victim->state() != ChoiceState::kYielding) victim->waits_for = WaitReason::kTurn;
  }
  if (undrained == nullptr) return;
  // A suspended victim needs a place to reach its border. If the batch is full, another choice
  // pauses and lends it one: a running victim that saves nothing, or else the choice that is to be
  // suspended.
  const auto is_running = [](const Choice* one) { return one->state() == ChoiceState::kRunning; };
  const auto unsaved = std::ranges::find_if(decision.victims, is_running);
  Choice* const lender = unsaved != decision.victims.end() ? *unsaved : decision.suspended;
  if (lender != nullptr && CountUnpaused() >= options_.max_batch) {
    lists_.Move(*lender, ChoiceState::kSaving);
    lender->waits_for = WaitReason::kTurn;
  }
  if (CountUnpaused() >= options_.max_batch) return;
  lists_.Move(*undrained, ChoiceState::kDraining);
  undrained->waits_for = WaitReason::kNone;
}

// The choices that get rows in this step, or keep their places for a later one.
size_t Admission::CountUnpaused() const {
  return lists_.place_count() -
         static_cast<size_t>(std::ranges::count(running(), ChoiceState::kSaving, &Choice::state));
}

// Starting.

void Admission::Start(Choice& choice, const AdmissionDecision& decision) {
  for (Choice* victim : decision.victims) {
    // Only a better priority of the same client preempts outright. Every other victim yields.
    const bool is_turn = !Outranks(choice, *victim);
    Preempt(*victim, is_turn);
    counters_.yields += is_turn ? 1 : 0;
  }
  if (Choice* const holder = decision.suspended) {
    lists_.Move(*holder, ChoiceState::kSuspended);
    holder->missing_tokens = holder->remaining(kv_);
    holder->waits_for = WaitReason::kTurn;
    holder->was_suspended = true;
    ++counters_.yields;
  }
  snapshot_.guards_suspended = decision.guards_suspended;
  choice.rank = order_.PriorityOf(choice, now());
  if (choice.state() == ChoiceState::kSuspended) return Resume(choice);
  choice.passed_at = snapshot_.blocked != nullptr ? now() : -1;
  lists_.Move(choice, ChoiceState::kLoading);
  Load(choice);
}

// A draining choice runs to a block's border without a place, and may pass the end of its hole. It
// could not pause then, because a loading choice needs a place. So it pauses now.
void Admission::Resume(Choice& choice) {
  lists_.Move(choice, ChoiceState::kRunning);
  if (!HasComputedHole(choice)) return;
  PauseAfterHole(choice);
  AwaitOrLoad(choice);
}

void Admission::AwaitOrLoad(Choice& choice) {
  const std::optional<uint32_t> block = policy_.AwaitedBlock(choice);
  if (block.has_value()) return Await(choice, *block);
  Load(choice);
}

// Runs a loading choice, unless it must still wait for the stores.
void Admission::Load(Choice& choice) {
  const bool may_load = loader_.has_stores() && !choice.request->want.no_store && choice.reuses();
  if (!may_load) return Run(choice);
  if (!loader_.Began(choice)) loader_.Begin(choice, now());
  const bool waits_for_store = loader_.Waits(choice, now());
  if (waits_for_store) {
    choice.waits_for = WaitReason::kStore;
    return;
  }
  if (!loader_.LackedMemory(choice)) return Run(choice);
  // The load has found no memory, so the choice returns to the queue and tries again. But the
  // outlook may keep saying that it fits, as beside pinned blocks. After the second failure, such a
  // choice starts and computes the rest.
  loader_.ListHeld(&snapshot_.loads);
  const bool fits = policy_.outlook().AllCanGrow({.loads = snapshot_.loads}, /*tokens=*/1);
  const bool has_failed_before = choice.load_lacked_memory;
  choice.load_lacked_memory = true;
  if (has_failed_before && fits) return Run(choice);
  loader_.End(choice, now());
  Enqueue(choice);
}

// Opens the choice's sequence with all that is cached by now, and moves it into the batch.
void Admission::Run(Choice& choice) {
  const StoreLoader::Result loaded = loader_.End(choice, now());
  const auto open = [&] {
    return kv_.Open(choice.prompt(), choice.given_max_tokens(), choice.reuses());
  };
  std::optional<SequenceId> id = open();
  // The policy has left a sequence for it, but another choice's load may have borrowed that.
  while (!id.has_value()) {
    const bool has_ended_load = loader_.GiveUpMemory(now());
    KV_CHECK(has_ended_load);
    id = open();
  }
  choice.kv = *id;
  lists_.Move(choice, ChoiceState::kRunning);
  CountStart(choice, kv_, loaded, now(), counters_);
  const KvLayout& layout = kv_.layout();
  const uint32_t computed = kv_.computed(choice.kv);
  // A request loses KV in at most one turn. Otherwise it might never end beside a small store.
  const bool has_lost_kv = computed + Choice::BorderLag(layout) < choice.yielded_tokens;
  if (has_lost_kv) {
    choice.request->keeps_memory = true;
    ++counters_.lossy_yields;
  }
  choice.computed_before = choice.yielded_tokens = choice.pause_at = 0;
  choice.load_lacked_memory = choice.was_suspended = false;
  choice.blocked_at = kNever;
  choice.first_computed = computed / layout.block_tokens;
  // The choice is to pause at the end of a hole. Each pause must be later than the one before, or
  // evictions could make it compute and load the same blocks over and over.
  if (loaded.pause_at > std::max(choice.paused_at, choice.first_computed)) {
    choice.paused_at = loaded.pause_at;
    // A staged block gets its name one token later, and the prompt's last token needs a step.
    const uint32_t tokens = loaded.pause_at * layout.block_tokens + (layout.staged() ? 1 : 0);
    if (tokens < choice.known_tokens()) choice.pause_at = tokens;
  }
  if (loaded.fork_at != 0) kv_.NoteFork(choice.kv, loaded.fork_at * layout.block_tokens);
  if (layout.has_states() && choice.request->want.scores()) {
    const size_t choice_count = lists_.running().size() + lists_.queued().size();
    GuessAnswerStarts(choice, std::min<size_t>(choice_count, options_.max_batch), kv_);
  }
  saver_.Start(choice, now());
}

// A fork takes a place without passing through the queue. So it gets none while a suspended choice
// needs one back, or while a client without any place waits for memory.
uint32_t Admission::CountPlacesForForks(const Choice& stem) const {
  const Choice* const blocked = snapshot_.blocked;
  const bool drains = std::ranges::count(running(), ChoiceState::kDraining, &Choice::state) > 0;
  const bool blocked_has_no_place = blocked != nullptr && blocked->request->party->places == 0;
  if (drains || !lists_.suspended().empty() || blocked_has_no_place) return 0;
  const uint32_t free_places = options_.max_batch - static_cast<uint32_t>(lists_.place_count());
  return std::min(free_places, policy_.PlacesWithinGoal(stem));
}

bool Admission::Fork(const Choice& stem, Choice& sibling, std::vector<KvCopy>* copies) {
  const std::optional<SequenceId> id = kv_.Fork(stem.kv, copies);
  if (!id.has_value()) return false;
  sibling.kv = *id;
  sibling.rank = stem.rank;
  sibling.passed_at = stem.passed_at;
  sibling.missing_tokens = stem.missing_tokens;
  sibling.first_computed = kv_.computed(*id) / kv_.layout().block_tokens;
  sibling.has_run = true;
  lists_.Move(sibling, ChoiceState::kRunning);
  saver_.Fork(stem, sibling);
  return true;
}

// Entering the queue, and leaving for good.

void Admission::Enqueue(Choice& choice) {
  if (choice.request->party == nullptr) turns_.Join(*choice.request);
  const bool has_started = HasSequence(choice.state()) || choice.computed_before > 0;
  lists_.Move(choice, has_started ? ChoiceState::kPreempted : ChoiceState::kQueued);
  NameKnownBlocks(choice, kv_.layout().block_tokens);
  // Tokens that were yielded count as cached, because a store is expected to return them.
  const uint32_t cached = std::max(choice.yielded_tokens, kv_.MatchTokens(choice.prompt()));
  choice.missing_tokens = choice.known_tokens() - (choice.reuses() ? cached : 0);
  choice.waits_for = WaitReason::kNone;
}

bool Admission::FreeMemoryFor(const Choice& choice) {
  const bool has_ended_load = loader_.GiveUpMemory(now());
  if (has_ended_load) return true;
  Choice* const victim = policy_.VictimOfGrowth(choice);
  if (victim == nullptr) return false;
  // A flex request gives way to later requests of its key only until that has cost it KV. So this
  // preemption counts as a turn, whose loss Run will notice.
  const ActiveRequest &loser = *victim->request, &winner = *choice.request;
  const bool gives_way =
      loser.want.flex && loser.want.tenant == winner.want.tenant && loser.arrival < winner.arrival;
  Preempt(*victim, /*is_turn=*/gives_way || victim->state() != ChoiceState::kRunning);
  return true;
}

// Closes the choice's sequence, which leaves its KV cached but evictable. `is_turn`: the choice
// gives way, and expects to get all its KV back.
void Admission::Preempt(Choice& choice, bool is_turn) {
  choice.computed_before = kv_.computed(choice.kv);
  choice.yielded_tokens = is_turn ? choice.computed_before : 0;
  if (choice.pause_at != 0) choice.paused_at = 0;  // It may plan the same pause again.
  saver_.Stop(choice, /*preempted=*/true);
  probes_.Forget(choice);
  Enqueue(choice);
  choice.waits_for = WaitReason::kMemory;
  ++choice.request->summary.preemptions;
  ++counters_.preemptions;
}

void Admission::Finish(Choice& choice, TimeUs now) {
  if (&choice == snapshot_.blocked) snapshot_.blocked = nullptr;
  if (HasSequence(choice.state())) saver_.Stop(choice, /*preempted=*/false);
  probes_.Forget(choice);
  loader_.End(choice, now);
  lists_.Move(choice, ChoiceState::kDone);
}

void Admission::CheckInvariants() const {
  size_t in_flight = 0;
  for (const Choice* choice : running()) {
    KV_CHECK(IsInBatch(choice->state()) && !loader_.Began(*choice));
    KV_CHECK_GT(choice->remaining(kv_), 0u);
    const Party* party = choice->request->party;
    const auto is_own = [party](const Choice* other) {
      return other->request->party == party && HasPlace(other->state());
    };
    KV_CHECK(std::cmp_equal(party->places, std::ranges::count_if(running(), is_own) +
                                               std::ranges::count_if(lists_.loading(), is_own)));
    in_flight += in_flight_.CountOf(*choice);
  }
  for (const Choice* choice : queued()) {
    KV_CHECK(IsInQueue(choice->state()));
    if (loader_.Began(*choice)) in_flight += in_flight_.CountOf(*choice);
  }
  KV_CHECK_EQ(in_flight, in_flight_.size());
  KV_CHECK_LE(CountUnpaused(), options_.max_batch);
  std::vector<SequenceId> held;
  loader_.ListHeld(&held);
  KV_CHECK_EQ(running().size() + lists_.suspended().size() + held.size(), kv_.open_sequences());
}

}  // namespace kvasir
