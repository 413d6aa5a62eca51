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
// About so many steps pass until a store has confirmed a victim's last block.
constexpr uint32_t kSavingSteps = 8;
// A passer with so few tokens to go ends hardly later than it could yield, so its save would be in vain.
constexpr uint32_t kEndingTokens = 2 * (kUnitTokens + kSavingSteps);

bool IsSuspended(const Choice& choice) { return choice.state() == ChoiceState::kSuspended; }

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

// Whether its prefill and the start of its answer take at most half the tokens of the other's.
bool IsShortBeside(const Choice& choice, const Choice& other) {
  const auto answer = [](const Choice& one) {
    return std::min(one.sequence->room(), kShortAnswerTokens);
  };
  return !choice.request->want.flex &&
         2 * (choice.missing_tokens + answer(choice)) <= other.known_tokens() + answer(other);
}

// Whether a long prefill would take the states that its client's earlier choices need when their prefix
// is ready. These would then evict its checkpoint before its own followers could start.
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
  // With the prefix's owner and this choice. Each may take a state and a checkpoint.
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

// The decision.

AdmissionDecision AdmissionPolicy::Decide(const Choice& choice) const {
  if (IsSuspended(choice)) {
    if (!is_full()) return {.guards_suspended = at_.guards_suspended};
  } else if (const std::optional<uint32_t> block = AwaitedBlock(choice)) {
    return {.waits_for = WaitReason::kPrefix, .awaited_block = block};
  } else if (CrowdsOutFollowers(at_, choice, max_batch_)) {
    return {.waits_for = WaitReason::kPrefix};
  }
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
  if (decision.victims.empty() && decision.suspended == nullptr) return decision;
  // It would get its place only to wait for that other choice.
  if (SharesUnloadedBlocks(choice)) {
    return {.waits_for = is_full() ? WaitReason::kPlace : WaitReason::kMemory,
            .may_be_passed = true};
  }
  if (AreReady(choice, decision)) return decision;
  decision.waits_for = unaided.waits_for;
  decision.probed = probed_;
  return decision;
}

// Whether the choice could start if exactly these gave up their memory.
AdmissionDecision AdmissionPolicy::TryWith(const Choice& choice,
                                           std::span<Choice* const> victims) const {
  AdmissionDecision decision = {.victims = victims};
  const auto has_place = [](const Choice* victim) { return HasPlace(victim->state()); };
  if (is_full() && std::ranges::none_of(victims, has_place)) {
    decision.suspended = PlaceVictimFor(choice, victims);
    if (decision.suspended == nullptr) return {.waits_for = WaitReason::kPlace};
  }
  if (!IsSuspended(choice)) {
    const size_t open = at_.lists.place_count() + at_.lists.suspended().size() - victims.size();
    if (open >= at_.kv.max_computing()) return {.waits_for = WaitReason::kPlace};
    const bool overtakes = at_.blocked != nullptr && !at_.turns.IsStarved(choice, *at_.blocked);
    // A job's row needs room to spare too. It would be preempted first, and then fill the stores.
    uint32_t tokens = overtakes || choice.request->want.flex ? kShortAnswerTokens : 1;
    // The others grow while the victims get ready, and must not make that useless.
    for (const Choice* victim : victims) {
      if (!SavesFirst(*victim, choice) || victim->stored >= StoredPart::kRestUnderWay) continue;
      const uint32_t beyond = Choice::BeyondBorder(at_.kv.layout(), at_.kv.computed(victim->kv));
      tokens = std::max(tokens,
                        (beyond == 0 ? 0 : at_.kv.layout().block_tokens - beyond) + kSavingSteps);
    }
    if (!outlook_.AllCanGrow({.newcomer = &choice, .victims = victims, .loads = at_.loads}, tokens))
      return {.waits_for = WaitReason::kMemory};
  }
  if (ProtectsSuspended(choice, &decision)) return decision;
  return {.waits_for = is_full() ? WaitReason::kPlace : WaitReason::kMemory};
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

bool AdmissionPolicy::AreReady(const Choice& choice, const AdmissionDecision& decision) const {
  return std::ranges::all_of(decision.victims, [&](const Choice* victim) {
    return !SavesFirst(*victim, choice) || victim->stored == StoredPart::kAll;
  });
}

// Victims.

bool AdmissionPolicy::MayBeStored(const Choice& holder) const {
  const GenerateRequest& want = holder.request->want;
  return at_.has_stores && want.may_save() && holder.reuses() && !want.prompt.places.transient &&
         !holder.request->keeps_memory && !holder.request->has_failed_to_save;
}

bool AdmissionPolicy::SavesFirst(const Choice& victim, const Choice& choice) const {
  return !Outranks(choice, victim) && MayBeStored(victim) &&
         victim.stored >= StoredPart::kEarlierBlocks;
}

// The places of `victims`, and of those that yield to an earlier choice, count as given up already.
Claim AdmissionPolicy::ClaimOn(const Choice& choice, const Choice& holder,
                               std::span<Choice* const> victims) const {
  if (at_.turns.ClaimOn(choice, holder, /*lost_places=*/0) == Claim::kNone) return Claim::kNone;
  const Party* const rival = Turns::RivalsOf(choice, holder).second;
  uint32_t lost_places = 0;
  for (const Choice* other : at_.lists.running()) {
    if (other->state() == ChoiceState::kRunning && std::ranges::count(victims, other) == 0)
      continue;
    lost_places +=
        HasPlace(other->state()) && Turns::RivalsOf(choice, *other).second == rival ? 1 : 0;
  }
  return at_.turns.ClaimOn(choice, holder, lost_places);
}

// Whether it is the choice's turn to have the holder's memory, after that of candidates_.
bool AdmissionPolicy::ClaimsMemory(const Choice& choice, const Choice& holder) const {
  const Claim claim = ClaimOn(choice, holder, candidates_);
  if (claim == Claim::kNone) return false;
  const int64_t lead = holder.effective_rank() - choice.request->want.priority;
  if (lead > 0) return true;
  const bool prefills = holder.sequence->generated().empty();
  if (lead == 0 && prefills && choice.missing_tokens >= holder.remaining(at_.kv)) return false;
  // Neither a slow load nor a long prefill uses up the turn, or the answer would wait just before its end.
  const TimeUs since = std::max(holder.started_at, holder.request->first_token_at);
  return claim != Claim::kLastPlace || at_.now >= since + Turns::kTurnUs;
}

// Fills candidates_ and probed_.
void AdmissionPolicy::ListCandidates(const Choice& choice) const {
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
    const bool has_passed = at_.blocked == nullptr && HasPassed(*holder, choice) && !ends_soon;
    if (holder->request->keeps_memory || !(is_row || has_passed || ClaimsMemory(choice, *holder)))
      continue;
    if (MayBeStored(*holder)) probed_.push_back(holder);
    // A row or a passer that no store takes could hold up the choice for hours, so it risks its KV.
    const bool is_unsaved = !MayBeStored(*holder) || holder->stored == StoredPart::kTooLittle;
    const bool is_long_passer = has_passed && IsShortBeside(*holder, choice) &&
                                holder->known_tokens() < choice.known_tokens() &&
                                holder->sequence->room() > kShortAnswerTokens;
    const bool risks_kv = is_unsaved && (is_row || is_long_passer);
    if (SavesFirst(*holder, choice) || risks_kv || at_.kv.computed(holder->kv) == 0) {
      candidates_.push_back(holder);
    } else {
      awaits_probe_of_row |= is_row;  // That row is to go before a chat does.
    }
  }
}

// Suspension.

// The running choice that would be suspended for this one; nullptr if none may be.
Choice* AdmissionPolicy::PlaceVictimFor(const Choice& choice,
                                        std::span<Choice* const> victims) const {
  Choice *worst = nullptr, *row = nullptr;
  bool outranks_any = false;
  for (Choice* holder : at_.lists.running()) {
    if (holder->state() != ChoiceState::kRunning) continue;
    outranks_any |= Outranks(choice, *holder);
    if (Displaces(choice, *holder, Resource::kPlace) &&
        (row == nullptr || RanksBefore(*row, *holder)))
      row = holder;
    if (at_.turns.ClaimOn(choice, *holder, /*lost_places=*/0) == Claim::kNone) continue;
    if (worst == nullptr || RanksBefore(*worst, *holder)) worst = holder;
  }
  if (row != nullptr || outranks_any) worst = row;  // Its own client makes way first.
  if (worst == nullptr) return nullptr;
  const Claim claim = worst == row ? Claim::kShare : ClaimOn(choice, *worst, victims);
  if (claim == Claim::kNone) return nullptr;
  // Half of the room for suspended choices is kept for keys that need their first place.
  const uint32_t max_count = MaxSuspended(max_batch_) / (claim == Claim::kFirstPlace ? 1 : 2);
  const bool has_room = at_.lists.suspended().size() - victims.size() < max_count;
  if (!has_room && !IsSuspended(choice)) return nullptr;
  // ProtectsSuspended would say so too, but only after a lookup of the prompt.
  const bool is_hopeless = claim == Claim::kLastPlace &&
                           !outlook_.AllCanFinish({.victims = victims, .loads = at_.loads});
  return is_hopeless ? nullptr : worst;
}

// False if the start would endanger KV that is safe without any suspension. Sets guards_suspended.
bool AdmissionPolicy::ProtectsSuspended(const Choice& choice, AdmissionDecision* decision) const {
  const Choice* const newest = decision->suspended;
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
    decision->guards_suspended = IsGuarding() && outlook_.EachCanFinish(change);
    return true;
  }
  decision->guards_suspended = true;
  if (outlook_.AllCanFinish(change)) return true;
  if (has_last_place) return false;
  if (has_lost_kv) return outlook_.EachCanFinish(change);
  // Where growth may preempt anyway, a refusal would protect nothing, and let one key shut out all others.
  const bool is_unguarded = !at_.lists.suspended().empty() && !at_.guards_suspended;
  if (!is_unguarded && !outlook_.IsOvercommitted({.without_suspended = true, .loads = at_.loads})) {
    if (outlook_.EachCanFinish(change)) return true;
    // The same holds if the choice has no max_tokens, and could take most of the memory.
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

// The banker's algorithm: the choice that is nearest to its end can reach it, and then frees more
// memory than it has taken meanwhile.
const Choice* AdmissionPolicy::OnlyGrowing() const {
  if (!IsGuarding() || at_.lists.running().size() < 2) return nullptr;
  const MemoryOutlook::Change none = {.loads = at_.loads};
  if (outlook_.AllCanFinish(none) || outlook_.EachCanFinish(none)) return nullptr;
  return std::ranges::min(at_.lists.running(), {}, [this](const Choice* choice) {
    return choice->remaining(at_.kv) + choice->sequence->room();
  });
}

// Waiting.

// Without states it is the first block that the cache lacks. With states only a checkpoint helps, so
// it is the last block in flight at whose end the choice could start.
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

// Whether a choice that is still asking the stores will bring blocks that this one lacks.
bool AdmissionPolicy::SharesUnloadedBlocks(const Choice& choice) const {
  if (at_.lists.loading().empty() || IsSuspended(choice) || !choice.reuses()) return false;
  const KvPrompt prompt = choice.prompt();
  const uint32_t cached = at_.kv.MatchTokens(prompt) / at_.kv.layout().block_tokens;
  return std::ranges::any_of(at_.lists.loading(), [&](const Choice* other) {
    return CountCommonBlocks(other->prompt(), prompt) > cached;
  });
}

bool AdmissionPolicy::MayFindPlace(const Choice& choice) const {
  if (!is_full() || PlaceVictimFor(choice, {}) != nullptr) return true;
  ListCandidates(choice);
  return !candidates_.empty() || !probed_.empty();
}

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
  return candidates_.size() == count || TryWith(choice, candidates_).waits_for != WaitReason::kNone;
}

bool AdmissionPolicy::MayPass(const Choice& choice, const Choice& blocked) const {
  const bool is_short = choice.state() == ChoiceState::kQueued && IsShortBeside(choice, blocked);
  if (!is_short && !at_.turns.IsStarved(choice, blocked)) return false;
  if (at_.now - Turns::kTurnUs < blocked.blocked_at) return true;
  // A key gets its turn only while it has no place. So it stops passing itself if a rival has the memory.
  return std::ranges::none_of(at_.lists.running(), [&](const Choice* holder) {
    const auto [own, other] = Turns::RivalsOf(blocked, *holder);
    return own != other && own == Turns::RivalsOf(choice, *holder).first &&
           !HasPassed(*holder, blocked);
  });
}

// Growth.

// Suspended choices rank after each key's best, and only the top-ranked one takes their memory. But a
// chat takes that of its client's suspended rows first.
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
  if (!is_first) return nullptr;
  Choice* const victim = std::ranges::min(
      suspended, {}, [](const Choice* each) { return each->request->keeps_memory; });
  return victim->request->keeps_memory && worst != nullptr ? worst : victim;
}

}  // namespace kvasir
