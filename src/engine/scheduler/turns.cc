#include "engine/scheduler/turns.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

// After this wait, priority no longer keeps a party from its first place. It is below the five
// seconds that the manual promises.
constexpr TimeUs kStarvedUs = 3'000'000;
// A party that has waited so long is due: it gets a turn, whatever its priority.
constexpr TimeUs kDueUs = 2 * Turns::kTurnUs;

}  // namespace

std::pair<const Party*, const Party*> Turns::RivalsOf(const Choice& a, const Choice& b) {
  const Party* const one = a.request->party;
  const Party* const other = b.request->party;
  if (one->parent == other->parent) return {one, other};
  return {one->parent, other->parent};
}

void Turns::Join(ActiveRequest& request) {
  request.party = &root_;
  for (const uint64_t id : {uint64_t{request.want.tenant}, request.want.client}) {
    std::unique_ptr<Party>& member = request.party->members[id];
    if (member == nullptr) {
      member = std::make_unique<Party>();
      member->parent = request.party;
      member->waits_since = request.submitted_at;
    }
    request.party = member.get();
  }
}

void Turns::Advance(std::span<Choice* const> queue, TimeUs now) {
  const TimeUs elapsed_us = now - now_;
  now_ = now;
  step_us_ = root_.places > 0 ? elapsed_us : 0;
  for (const Choice* choice : queue) {
    choice->request->party->is_queued = choice->request->party->parent->is_queued = true;
  }
  Advance(root_, elapsed_us);
}

// Updates the waiting times of the party's members, and deletes those that have nothing left to do.
void Turns::Advance(Party& party, TimeUs elapsed_us) {
  party.has_starved_member = false;
  for (auto next = party.members.begin(); next != party.members.end();) {
    Party& member = *next->second;
    Advance(member, elapsed_us);
    const bool is_queued = member.is_queued;
    const bool has_waited = is_queued && !member.was_placed;
    member.is_queued = false;
    member.was_placed = member.places > 0;
    if (!has_waited) {
      member.waited_us = std::max<TimeUs>(0, member.waited_us - elapsed_us);
      member.waits_since = now_;
    } else {
      member.waited_us += std::min(elapsed_us, now_ - member.waits_since);
    }
    party.has_starved_member |= is_queued && WaitOf(member) >= kStarvedUs;
    const bool is_idle = !is_queued && member.places == 0 && member.members.empty();
    // An idle party is kept until its turn is over, because the turn also covers its next requests.
    const bool is_forgotten = is_idle && now_ >= member.protected_until;
    next = is_forgotten ? party.members.erase(next) : std::next(next);
  }
}

void Turns::TakePlace(const Choice& choice) {
  ++root_.places;
  for (Party* party = choice.request->party; party != &root_; party = party->parent) {
    if (party->places == 0 && HasWaitedForTurn(*party)) {
      // The party begins a turn that no priority can end. The next such turn is put off so long
      // that these turns take at most a third of the places' time.
      const uint32_t places = std::max(1U, party->parent->places);
      party->parent->next_due_at = now_ + (kDueUs + kTurnUs) / places;
      party->protected_until = now_ + kTurnUs;
      party->waited_us = 0;
    }
    // A party that goes from one request to the next stays in the same turn.
    if (!party->was_placed) party->turn_began_at = now_;
    party->was_placed = true;
    party->waits_since = now_;
    ++party->places;
  }
}

void Turns::LeavePlace(const Choice& choice) {
  for (Party* party = choice.request->party; party != nullptr; party = party->parent) {
    --party->places;
  }
}

TimeUs Turns::WaitOf(const Party& party) const {
  return party.places > 0 ? 0 : party.waited_us + 2 * step_us_;
}

bool Turns::HasWaitedForTurn(const Party& party) const {
  return party.waited_us >= kDueUs && now_ >= party.parent->next_due_at;
}

// Whether a party without a place goes first. It does so after a long wait, and also during the
// turn that it has got for that wait, which covers its next requests too.
bool Turns::IsDue(const Party& party) const {
  return party.places == 0 && (now_ < party.protected_until || HasWaitedForTurn(party));
}

Turns::Standing Turns::StandingOf(const Party& party, int64_t rank) const {
  // Due parties go first, in the order in which they began to wait. While any party is starved,
  // those with a place go last. Then come the better priority, fewer places, and the longer wait.
  const bool goes_first = IsDue(party);
  return {!goes_first,
          goes_first ? party.waits_since : 0,
          party.places > 0 && party.parent->has_starved_member,
          rank,
          party.places,
          party.waits_since};
}

Turns::Claim Turns::ClaimOn(const Choice& choice, const Choice& holder,
                            uint32_t lost_places) const {
  const auto [own, other] = RivalsOf(choice, holder);
  if (own == other) return Claim::kNone;
  // The lead is positive if the waiting choice has the better priority.
  const int64_t lead = holder.effective_rank() - choice.request->want.priority;
  const uint32_t places = other->places - lost_places;
  if (places <= 1 && HasPlace(holder.state())) {
    // The holder has its party's last place, which only a party without any may claim. A better
    // priority gets it at once, an equal one after the holder's turn, and a worse one when it is
    // due.
    if (own->places > 0 || now_ < other->protected_until) return Claim::kNone;
    const bool may = lead == 0 ? now_ >= other->turn_began_at + kTurnUs : lead > 0 || IsDue(*own);
    return may ? Claim::kLastPlace : Claim::kNone;
  }
  if (own->places > 0) {
    // Both parties have places. A client's only place is not claimed while another client of its
    // key has several. It would get a place back from that client, which could then claim this one
    // again, in an endless cycle.
    const auto has_several = [](const auto& client) { return client.second->places > 1; };
    if (holder.request->party->places == 1 && std::ranges::any_of(other->members, has_several))
      return Claim::kNone;
    const bool may = lead > 0 || (lead == 0 && places > own->places + 1);
    return may ? Claim::kShare : Claim::kNone;
  }
  // The waiting party needs its first place. A worse priority delays that only for a few seconds.
  if (lead < 0 && WaitOf(*own) < kStarvedUs && !IsDue(*own)) return Claim::kNone;
  return Claim::kFirstPlace;
}

bool Turns::IsStarved(const Choice& choice, const Choice& blocked) const {
  const auto [own, other] = RivalsOf(choice, blocked);
  return own != other && WaitOf(*own) >= kStarvedUs;
}

}  // namespace kvasir
