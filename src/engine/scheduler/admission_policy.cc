#include "engine/scheduler/admission_policy.h"

#include <algorithm>
#include <tuple>

#include "engine/scheduler/precedence.h"

namespace kvasir {
namespace {

using Claim = Turns::Claim;

// A choice that overtakes a blocked one must leave room for so many tokens of every answer.
// A choice with no more than these to generate is about to end.
constexpr uint32_t kShortAnswerTokens = 128;
// A passer is a choice that has started ahead of one that lacked memory. With so few tokens to go,
// it ends hardly later than it could reach a border and save its KV, so that save would be in vain.
constexpr uint32_t kEndingTokens = 3 * kUnitTokens;

bool IsSuspended(const Choice& choice) { return choice.state() == ChoiceState::kSuspended; }

// Whether `holder` is a passer of `choice`: it started out of turn, after `choice` had begun to
// wait for memory. An older or more urgent request of the same client was ahead anyway.
bool HasPassed(const Choice& holder, const Choice& choice) {
  if (holder.passed_at < choice.blocked_at) return false;
  if (holder.request->party == choice.request->party) {
    return holder.request->arrival > choice.request->arrival &&
           holder.request->want.priority >= choice.request->want.priority;
  }
  return true;
}

// A prompt that is scored needs the owner's scores as well as its KV.
bool ServesAsPrefix(const Choice& owner, const Choice& choice) {
  const GenerateRequest &has = owner.request->want, &needs = choice.request->want;
  return !needs.scores() || (has.scores() && has.top_logprobs == needs.top_logprobs);
}

// Whether `choice` is short enough to pass `other`: its prefill and the start of its answer take at
// most half as many tokens. A flex request never counts as short.
bool IsShortBeside(const Choice& choice, const Choice& other) {
  const auto answer = [](const Choice& one) {
    return std::min(one.sequence->room(), kShortAnswerTokens);
  };
  return !choice.request->want.flex &&
         2 * (choice.missing_tokens + answer(choice)) <= other.known_tokens() + answer(other);
}

// With recurrent layers, followers are choices that await the checkpoint of a shared prefix, such
// as questions about one document. Returns whether `choice` is a long prefill that would take the
// state slots which its client's earlier followers need. They would then evict its checkpoint
// before its own followers could start, and its document would be computed again.
bool CrowdsOutFollowers(const AdmissionSnapshot& at, const Choice& choice, size_t max_batch) {
  constexpr uint32_t kLongPrefillTokens = 256;
  if (!at.kv.layout().has_states() || at.in_flight.empty()) return false;
  const ActiveRequest& own = *choice.request;
  const size_t followers = std::ranges::count_if(at.lists.queued(), [&](const Choice* other) {
    const ActiveRequest& earlier = *other->request;
    return other->state() == ChoiceState::kAwaitingPrefix && earlier.party == own.party &&
           earlier.arrival < own.arrival && earlier.want.priority <= own.want.priority &&
           (own.want.flex || !earlier.want.flex);
  });
  // The followers, the prefix's owner and this choice may each take a state and a checkpoint.
  const size_t slots = 2 * std::min(followers + 2, max_batch);
  return followers > 0 && at.kv.available_blocks(at.kv.layout().state_group()) < slots &&
         at.kv.MatchTokens(choice.prompt()) + kLongPrefillTokens <= choice.known_tokens();
}

}  // namespace

AdmissionPolicy::AdmissionPolicy(const SchedulerOptions& options, const AdmissionSnapshot& snapshot)
    : max_batch_(options.max_batch), at_(snapshot), outlook_(options, snapshot.kv, snapshot.lists) {
  for (std::vector<Choice*>* list : {&holders_, &candidates_, &probed_}) {
    list->reserve(max_batch_ + MaxSuspended(max_batch_));
  }
}

// Places.

uint32_t AdmissionPolicy::PlacesWithinGoal(const Choice& choice) const {
  if (at_.max_chat_places == UINT32_MAX || !choice.request->want.is_chat()) return UINT32_MAX;
  uint32_t taken = 0;
  for (const auto choices : {at_.lists.running(), at_.lists.loading()}) {
    for (const Choice* holder : choices) taken += holder->request->want.is_chat() ? 1 : 0;
  }
  return at_.max_chat_places - std::min(at_.max_chat_places, taken);
}

bool AdmissionPolicy::IsFullFor(const Choice& choice) const {
  return at_.lists.place_count() >= max_batch_ || PlacesWithinGoal(choice) == 0;
}

// The decision.

AdmissionDecision AdmissionPolicy::Decide(const Choice& choice) const {
  if (IsSuspended(choice)) {
    // A suspended choice has its memory, so a free place is all that it needs.
    if (!IsFullFor(choice)) return {.guards_suspended = at_.guards_suspended};
  } else if (const std::optional<uint32_t> block = AwaitedBlock(choice)) {
    return {.waits_for = WaitReason::kPrefix, .awaited_block = block};
  } else if (CrowdsOutFollowers(at_, choice, max_batch_)) {
    return {.waits_for = WaitReason::kPrefix};
  }
  // First try without preempting any choice, and only then with as few victims as possible.
  const AdmissionDecision unaided = TryWith(choice, {});
  AdmissionDecision decision = unaided;
  probed_.clear();
  if (unaided.waits_for != WaitReason::kNone) {
    ListCandidates(choice);
    if (!candidates_.empty()) decision = TryWithFewest(choice);
  }
  if (decision.waits_for != WaitReason::kNone) {
    const bool lacks_memory = decision.waits_for == WaitReason::kMemory;
    return {.waits_for = decision.waits_for,
            .may_be_passed = lacks_memory && LacksMemoryWithoutPassers(choice),
            .probed = probed_};
  }
  if (AreReady(choice, decision)) return decision;
  // The victims must first save their KV. The decision names them, but the choice still waits.
  decision.waits_for = unaided.waits_for;
  decision.probed = probed_;
  return decision;
}

// Whether the choice could start if exactly `victims` gave up their memory. If a place is still
// missing then, the decision also names a choice to suspend.
AdmissionDecision AdmissionPolicy::TryWith(const Choice& choice,
                                           std::span<Choice* const> victims) const {
  AdmissionDecision decision = {.victims = victims};
  const bool needs_chats_place = PlacesWithinGoal(choice) == 0;
  const auto has_place = [needs_chats_place](const Choice* victim) {
    return HasPlace(victim->state()) && (!needs_chats_place || victim->request->want.is_chat());
  };
  if (IsFullFor(choice) && std::ranges::none_of(victims, has_place)) {
    decision.suspended = PlaceVictimFor(choice, victims);
    if (decision.suspended == nullptr) return {.waits_for = WaitReason::kPlace};
  }
  if (!IsSuspended(choice)) {
    const size_t open = at_.lists.place_count() + at_.lists.suspended().size() - victims.size();
    if (open >= at_.kv.max_computing()) return {.waits_for = WaitReason::kPlace};
    const bool overtakes = at_.blocked != nullptr && !at_.turns.IsStarved(choice, *at_.blocked);
    // How far all answers must be able to grow. A passer needs room to spare, and so does a flex
    // request: growth would preempt it first, and its saved KV would then fill the stores.
    const uint32_t tokens = overtakes || choice.request->want.flex ? kShortAnswerTokens : 1;
    const MemoryOutlook::Change change = {
        .newcomer = &choice, .victims = victims, .loads = at_.loads};
    if (!outlook_.AllCanGrow(change, tokens)) return {.waits_for = WaitReason::kMemory};
  }
  const bool is_safe = ProtectsSuspended(choice, &decision);
  if (is_safe) return decision;
  return {.waits_for = IsFullFor(choice) ? WaitReason::kPlace : WaitReason::kMemory};
}

// Tries all candidates, and then spares each that is not needed, the last ones first.
AdmissionDecision AdmissionPolicy::TryWithFewest(const Choice& choice) const {
  const AdmissionDecision with_all = TryWith(choice, candidates_);
  if (with_all.waits_for != WaitReason::kNone) return with_all;
  for (auto i = std::ssize(candidates_); i-- > 0;) {
    Choice* const spared = candidates_[static_cast<size_t>(i)];
    candidates_.erase(candidates_.begin() + i);
    if (TryWith(choice, candidates_).waits_for == WaitReason::kNone) continue;
    candidates_.insert(candidates_.begin() + i, spared);
  }
  return TryWith(choice, candidates_);
}

// Whether a store has confirmed the KV of every victim that must save it.
bool AdmissionPolicy::AreReady(const Choice& choice, const AdmissionDecision& decision) const {
  return std::ranges::all_of(decision.victims, [&](const Choice* victim) {
    return !SavesFirst(*victim, choice) || victim->stored == StoredPart::kAll;
  });
}

// Victims.

// Whether the holder's KV could go to a store, and be loaded from there when it returns.
bool AdmissionPolicy::MayBeStored(const Choice& holder) const {
  const GenerateRequest& want = holder.request->want;
  return at_.has_stores && want.may_save() && holder.reuses() && !want.prompt.places.transient &&
         !holder.request->keeps_memory && !holder.request->has_failed_to_save;
}

bool AdmissionPolicy::SavesFirst(const Choice& victim, const Choice& choice) const {
  return !Outranks(choice, victim) && MayBeStored(victim) &&
         victim.stored >= StoredPart::kEarlierBlocks;
}

// Like Turns::ClaimOn, but the places of `victims`, and of the choices that already yield to an
// earlier one, count as given up. Otherwise a key would lose more places than its share allows.
Claim AdmissionPolicy::ClaimOn(const Choice& choice, const Choice& holder,
                               std::span<Choice* const> victims) const {
  if (at_.turns.ClaimOn(choice, holder, /*lost_places=*/0) == Claim::kNone) return Claim::kNone;
  const Party* const rival = Turns::RivalsOf(choice, holder).second;
  uint32_t lost_places = 0;
  for (const Choice* other : at_.lists.running()) {
    const bool stays =
        other->state() == ChoiceState::kRunning && std::ranges::count(victims, other) == 0;
    if (stays || !HasPlace(other->state())) continue;
    if (Turns::RivalsOf(choice, *other).second == rival) ++lost_places;
  }
  return at_.turns.ClaimOn(choice, holder, lost_places);
}

// Whether it is the choice's turn to have the holder's memory, in addition to that of the
// candidates that are listed so far.
bool AdmissionPolicy::ClaimsMemory(const Choice& choice, const Choice& holder) const {
  const Claim claim = ClaimOn(choice, holder, candidates_);
  if (claim == Claim::kNone) return false;
  // The lead is positive if the waiting choice has the better priority.
  const int64_t lead = holder.effective_rank() - choice.request->want.priority;
  if (lead > 0) return true;
  // At equal priority, a prefill yields only to a shorter one. Otherwise turns would double its
  // wait, and not help the other.
  const bool prefills = holder.sequence->generated().empty();
  if (lead == 0 && prefills && choice.missing_tokens >= holder.remaining(at_.kv)) return false;
  // For memory, the turn on a key's last place counts from the holder's load and from its first
  // token. If a slow load or a long prefill used it up, the answer would wait just before its end.
  const TimeUs since = std::max(holder.started_at, holder.request->first_token_at);
  return claim != Claim::kLastPlace || at_.now >= since + Turns::kTurnUs;
}

// Fills candidates_ with the choices that may give up their memory for `choice`, and probed_ with
// those whose KV the stores should be asked for.
void AdmissionPolicy::ListCandidates(const Choice& choice) const {
  ListHolders(choice);
  candidates_.clear();
  probed_.clear();
  bool awaits_probe_of_row = false;
  for (Choice* holder : holders_) {
    if (Outranks(choice, *holder)) {
      if (!awaits_probe_of_row) candidates_.push_back(holder);
      continue;
    }
    const bool is_row = Displaces(choice, *holder, Resource::kMemory);
    const bool ends_soon = holder->is_stream(at_.kv) && holder->sequence->room() <= kEndingTokens;
    // Passers yield only to the first choice in line that lacks memory.
    const bool has_passed = at_.blocked == nullptr && HasPassed(*holder, choice) && !ends_soon;
    if (holder->request->keeps_memory) continue;
    const bool must_give_way = is_row || has_passed || ClaimsMemory(choice, *holder);
    if (!must_give_way) continue;
    if (MayBeStored(*holder)) probed_.push_back(holder);
    // A holder whose KV no store takes usually finishes first. But a flex request or a long passer
    // could then hold up the choice for hours, so it is preempted at the risk of losing its KV.
    const bool is_unsaved = !MayBeStored(*holder) || holder->stored == StoredPart::kTooLittle;
    const bool is_long_passer = has_passed && IsShortBeside(*holder, choice) &&
                                holder->known_tokens() < choice.known_tokens() &&
                                holder->sequence->room() > kShortAnswerTokens;
    const bool risks_kv = is_unsaved && (is_row || is_long_passer);
    const bool has_nothing_to_lose = at_.kv.computed(holder->kv) == 0;
    if (SavesFirst(*holder, choice) || risks_kv || has_nothing_to_lose) {
      candidates_.push_back(holder);
    } else {
      // A flex request is to give way before any chat, so the chats after it are spared until the
      // stores have answered its probe.
      awaits_probe_of_row |= is_row;
    }
  }
}

// Fills holders_ with the running and suspended choices on which `choice` has any claim, in the
// order in which they give way: its own client's less urgent choices, then its passers, then the
// others. Within each kind, suspended choices go first, and then those that rank last.
void AdmissionPolicy::ListHolders(const Choice& choice) const {
  const auto is_own_to_take = [&choice](const Choice& holder) {
    return Outranks(choice, holder) || Displaces(choice, holder, Resource::kMemory);
  };
  holders_.clear();
  for (const auto choices : {at_.lists.running(), at_.lists.suspended()}) {
    for (Choice* holder : choices) {
      if (holder->state() != ChoiceState::kRunning && !IsSuspended(*holder)) continue;
      if (is_own_to_take(*holder) || HasPassed(*holder, choice) ||
          at_.turns.ClaimOn(choice, *holder, /*lost_places=*/0) != Claim::kNone) {
        holders_.push_back(holder);
      }
    }
  }
  const auto order = [&](const Choice* holder) {
    return std::tuple(!is_own_to_take(*holder), !HasPassed(*holder, choice), !IsSuspended(*holder));
  };
  std::ranges::sort(holders_, [&](const Choice* a, const Choice* b) {
    return order(a) != order(b) ? order(a) < order(b) : RanksBefore(*b, *a);
  });
}

// Suspension.

// The running choice that would be suspended for this one; nullptr if none may be.
Choice* AdmissionPolicy::PlaceVictimFor(const Choice& choice,
                                        std::span<Choice* const> victims) const {
  Choice* worst = nullptr;  // The last in rank of those on which Turns gives a claim.
  Choice* row = nullptr;    // The last in rank of its own client's less urgent flex choices.
  bool outranks_any = false;
  const bool needs_chats_place = PlacesWithinGoal(choice) == 0;
  for (Choice* holder : at_.lists.running()) {
    if (holder->state() != ChoiceState::kRunning) continue;
    if (needs_chats_place && !holder->request->want.is_chat()) continue;
    outranks_any |= Outranks(choice, *holder);
    const bool is_row = Displaces(choice, *holder, Resource::kPlace);
    if (is_row && (row == nullptr || RanksBefore(*row, *holder))) row = holder;
    if (at_.turns.ClaimOn(choice, *holder, /*lost_places=*/0) == Claim::kNone) continue;
    if (worst == nullptr || RanksBefore(*worst, *holder)) worst = holder;
  }
  // Its own client makes way first. A chat that it outranks is preempted, and not suspended.
  if (row != nullptr || outranks_any) worst = row;
  if (worst == nullptr) return nullptr;
  const Claim claim = worst == row ? Claim::kShare : ClaimOn(choice, *worst, victims);
  if (claim == Claim::kNone) return nullptr;
  // Half of the room for suspended choices is kept for keys that need their first place.
  const uint32_t max_count = MaxSuspended(max_batch_) / (claim == Claim::kFirstPlace ? 1 : 2);
  const auto freed = std::ranges::count(victims, ChoiceState::kSuspended, &Choice::state);
  const bool has_room = at_.lists.suspended().size() < max_count + static_cast<size_t>(freed);
  if (!has_room && !IsSuspended(choice)) return nullptr;
  // A key's last place is taken only if all sequences fit up to their max_tokens. ProtectsSuspended
  // checks that too, but such claims would then pass MayFindPlace, and use up a round's decisions.
  const bool is_hopeless = claim == Claim::kLastPlace &&
                           !outlook_.AllCanFinish({.victims = victims, .loads = at_.loads});
  return is_hopeless ? nullptr : worst;
}

// A suspended choice keeps its KV while the others grow. Returns false if starting `choice` would
// endanger KV that is safe without any suspension. Otherwise sets decision->guards_suspended, which
// says whether running choices must pause to protect that KV (see OnlyGrowing).
bool AdmissionPolicy::ProtectsSuspended(const Choice& choice, AdmissionDecision* decision) const {
  const Choice* const newest = decision->suspended;
  // These three describe the choices that would be suspended after the start.
  bool has_suspended = newest != nullptr;
  bool has_last_place =
      has_suspended && ClaimOn(choice, *newest, decision->victims) == Claim::kLastPlace;
  bool has_lost_kv = has_suspended && newest->request->keeps_memory;
  for (const Choice* holder : at_.lists.suspended()) {
    if (holder == &choice || std::ranges::count(decision->victims, holder) > 0) continue;
    has_suspended = true;
    has_last_place |= at_.guards_suspended && holder->request->party->parent->places == 0;
    has_lost_kv |= holder->request->keeps_memory;
  }
  const MemoryOutlook::Change change = {
      .newcomer = &choice, .victims = decision->victims, .loads = at_.loads};
  if (!has_suspended) {
    // The guard may still protect a choice that has returned from suspension. It then keeps no
    // request out, but ends if the new one leaves too little room.
    decision->guards_suspended = IsGuarding() && outlook_.EachCanFinish(change);
    return true;
  }
  decision->guards_suspended = true;
  if (outlook_.AllCanFinish(change)) return true;
  // Not all can reach their max_tokens together. That rules out taking a key's last place. For
  // other places, it suffices that each choice could finish while the rest pause.
  if (has_last_place) return false;
  if (has_lost_kv) return outlook_.EachCanFinish(change);
  // Where growth may preempt anyway, a refusal would protect nothing, and would let one key shut
  // out all others. So the guard is kept only if the choices could finish without this start.
  const bool is_unguarded = !at_.lists.suspended().empty() && !at_.guards_suspended;
  if (!is_unguarded && !outlook_.IsOvercommitted({.without_suspended = true, .loads = at_.loads})) {
    if (outlook_.EachCanFinish(change)) return true;
    // A choice without max_tokens could take most of a small memory, and would never get a place.
    const bool is_open_ended = !choice.request->want.length_given && !outlook_.holds_two_contexts();
    if (!is_open_ended) return false;
  }
  decision->guards_suspended = false;
  return IsSuspended(choice) || outlook_.AllCanGrow(change, kShortAnswerTokens);
}

// The guard outlasts a suspension, because the choice returns to more rivals than the memory may hold.
bool AdmissionPolicy::IsGuarding() const {
  return at_.guards_suspended && (!at_.lists.suspended().empty() ||
                                  std::ranges::any_of(at_.lists.running(), &Choice::was_suspended));
}

// The banker's algorithm: when the choices are about to lose the room to finish, only the one that
// is nearest to its end runs. It can reach that end, and then frees more memory than it has taken
// meanwhile.
const Choice* AdmissionPolicy::OnlyGrowing() const {
  if (!IsGuarding() || at_.lists.running().size() < 2) return nullptr;
  const MemoryOutlook::Change none = {.loads = at_.loads};
  if (outlook_.AllCanFinish(none) || outlook_.EachCanFinish(none)) return nullptr;
  return std::ranges::min(at_.lists.running(), {}, [this](const Choice* choice) {
    return choice->remaining(at_.kv) + choice->sequence->room();
  });
}

// Waiting.

// Without recurrent layers, the choice awaits only the first block that the cache lacks. With them,
// a hit needs a checkpoint, so it awaits the last block in flight at whose end it could start.
std::optional<uint32_t> AdmissionPolicy::AwaitedBlock(const Choice& choice) const {
  if (at_.in_flight.empty() || !choice.reuses()) return std::nullopt;
  const KvLayout& layout = at_.kv.layout();
  const std::vector<BlockHash>& names = choice.request->want.names;
  const uint32_t first = at_.kv.MatchTokens(choice.prompt()) / layout.block_tokens;
  const uint32_t end =
      layout.has_states() ? (choice.known_tokens() - 1) / layout.block_tokens : first + 1;
  for (uint32_t block = std::min(end, static_cast<uint32_t>(names.size())); block-- > first;) {
    const Choice* const owner = at_.in_flight.OwnerOf(names[block]);
    if (owner == &choice) break;
    if (owner != nullptr && ServesAsPrefix(*owner, choice)) return block;
  }
  return std::nullopt;
}

bool AdmissionPolicy::MayFindPlace(const Choice& choice) const {
  if (!IsFullFor(choice) || PlaceVictimFor(choice, {}) != nullptr) return true;
  ListCandidates(choice);
  return !candidates_.empty() || !probed_.empty();
}

// Whether the choice could not start even if its passers were gone. Only then may more pass it.
// Otherwise an endless flow of short requests would starve it.
// REQUIRES: candidates_ has all candidates.
bool AdmissionPolicy::LacksMemoryWithoutPassers(const Choice& choice) const {
  const size_t count = candidates_.size();
  for (const auto choices : {at_.lists.running(), at_.lists.suspended(), at_.lists.loading()}) {
    for (Choice* holder : choices) {
      if (HasPassed(*holder, choice) && std::ranges::count(candidates_, holder) == 0) {
        candidates_.push_back(holder);
      }
    }
  }
  const bool has_added_passers = candidates_.size() > count;
  return !has_added_passers || TryWith(choice, candidates_).waits_for != WaitReason::kNone;
}

bool AdmissionPolicy::MayPass(const Choice& choice, const Choice& blocked) const {
  const bool is_short = choice.state() == ChoiceState::kQueued && IsShortBeside(choice, blocked);
  if (!is_short && !at_.turns.IsStarved(choice, blocked)) return false;
  if (at_.now - Turns::kTurnUs < blocked.blocked_at) return true;
  // `blocked` has waited for a whole turn. Its key gets a turn only while it has no place, so the
  // key's own passers would keep it waiting. They stop if another key holds the memory.
  return std::ranges::none_of(at_.lists.running(), [&](const Choice* holder) {
    const auto [own, other] = Turns::RivalsOf(blocked, *holder);
    return own != other && own == Turns::RivalsOf(choice, *holder).first &&
           !HasPassed(*holder, blocked);
  });
}

// Growth.

// The victim is the running choice that ranks last, if it ranks after `choice` and has no rows in
// the plan. Suspended choices give up their memory before any key's best running choice does, but
// only to the top-ranked one. Before all that, a chat takes the memory of its own client's
// suspended flex choices.
Choice* AdmissionPolicy::VictimOfGrowth(const Choice& choice) const {
  for (Choice* row : at_.lists.suspended()) {
    if (!row->request->keeps_memory && Displaces(choice, *row, Resource::kMemory)) return row;
  }
  Choice* worst = nullptr;
  bool is_first = true;
  for (Choice* other : at_.lists.running()) {
    if (other == &choice) continue;
    if (RanksBefore(*other, choice)) {
      is_first = false;
    } else if (!other->planned && (worst == nullptr || RanksBefore(*worst, *other))) {
      worst = other;
    }
  }
  const std::span<Choice* const> suspended = at_.lists.suspended();
  if (suspended.empty() || (worst != nullptr && worst->place_in_key > 0)) return worst;
  return is_first ? suspended.front() : nullptr;
}

}  // namespace kvasir
