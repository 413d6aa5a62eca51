// Turns: which API key goes next, and which must give way. The clients of a router share their key's
// part by the same rules.
//
// - A key with several places gives one to a key without any: at once, or within seconds if that key
//   has the worse priority. It gives more to a better priority, and equal shares to an equal one.
// - A key gives up its last place to a better priority at once, and to an equal one after a turn.
// - A key that has waited for two turns is due. It goes first, and keeps its place for one turn
//   whatever its priority. Such turns take at most a third of the places' time.
//
// Only the order of two keys' priorities counts, never their distance.
// Thread: engine thread. Only Join allocates.
#ifndef KVASIR_ENGINE_SCHEDULER_TURNS_H_
#define KVASIR_ENGINE_SCHEDULER_TURNS_H_

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <tuple>
#include <utility>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/job_share.h"

namespace kvasir {

// A party is an API key, or one of the clients that a router serves with that key. Parties form a
// tree: a root, the keys, and their clients. A request always belongs to a client, even if its key
// has only one.
struct Party {
  Party* parent = nullptr;
  std::map<uint64_t, std::unique_ptr<Party>> members;
  uint32_t places = 0;         // The places that its choices have, including those of its members.
  bool was_placed = false;     // It has had a place since the last Advance.
  bool is_queued = false;      // It has a choice in the queue. Valid within Advance.
  TimeUs waits_since = 0;      // The last time at which it had a place, or nothing queued.
  TimeUs waited_us = 0;        // Rises while it waits without a place, and falls otherwise.
  TimeUs turn_began_at = 0;    // Since then, it has had a place in every round.
  TimeUs protected_until = 0;  // The end of the turn that it got for being due.
  bool has_starved_member = false;  // A member has waited for seconds without any place.
  TimeUs next_due_at = 0;           // No member is due before that.

  // QueueOrder writes these three.
  int64_t best_priority = 0;        // The best among a client's choices. Ageing ends there.
  int64_t best_flex_priority = 0;   // The same among its flex choices.
  Choice* first_in_line = nullptr;  // A key's next choice.

  uint32_t ranked_count = 0;  // ChoiceLists::Rank counts its running choices here.

  JobTurn job_turn;
  uint64_t job_ran_in_step = 0;  // The last step in which JobTime gave its job rows.
};

class Turns {
 public:
  static constexpr TimeUs kTurnUs = 30'000'000;

  // Sets the request's party, which lives as long as it has a queued or running choice.
  void Join(ActiveRequest& request);
  // Call it before each round of admissions.
  void Advance(std::span<Choice* const> queue, TimeUs now);
  void TakePlace(const Choice& choice);
  static void LeavePlace(const Choice& choice);

  // Within a party, the member with the smaller standing goes first. `rank` is the
  // priority of its choice.
  using Standing = std::tuple<bool, TimeUs, bool, int64_t, uint32_t, TimeUs>;
  Standing StandingOf(const Party& party, int64_t rank) const;

  // What a queued choice may ask of another that holds a place or memory.
  enum class Claim : uint8_t {
    kNone,
    kLastPlace,   // The holder's party is left without a place.
    kShare,       // Both parties have a place, before and after.
    kFirstPlace,  // The waiting party gets its first place, and takes no party's last.
  };
  // The holder's party is taken to have `lost_places` fewer.
  Claim ClaimOn(const Choice& choice, const Choice& holder, uint32_t lost_places) const;
  // Whether the choice's party is another than that of `blocked`, and has lacked a place for seconds.
  bool IsStarved(const Choice& choice, const Choice& blocked) const;
  // The keys of two choices, or their clients if they have the same key.
  static std::pair<const Party*, const Party*> RivalsOf(const Choice& a, const Choice& b);

 private:
  void Advance(Party& party, TimeUs elapsed_us);
  // How long a party has lacked a place, plus two steps: it may have arrived during the last one,
  // and must wait for the next if it gets no place now.
  TimeUs WaitOf(const Party& party) const;
  bool HasWaitedForTurn(const Party& party) const;
  bool IsDue(const Party& party) const;

  Party root_;  // Its members are the keys.
  TimeUs now_ = 0;
  TimeUs step_us_ = 0;  // The length of the last step.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_TURNS_H_
