// Precedence: which of two choices matters more. The queue, places, memory and the step all follow it.
//
//   1. The keys' shares. Each resource has its own measure of them: Turns for places, RanksBefore for
//      memory, and PromptOrder for the step.
//   2. Priority, lower first.
//   3. Tier: a flex request, which is a row of a job, comes after the others, which are called chats.
//   4. Arrival.
//
// Thread: engine thread. Pure functions.
#ifndef KVASIR_ENGINE_SCHEDULER_PRECEDENCE_H_
#define KVASIR_ENGINE_SCHEDULER_PRECEDENCE_H_

#include <algorithm>
#include <compare>
#include <cstdint>
#include <tuple>

#include "engine/scheduler/active_request.h"
#include "engine/scheduler/turns.h"

namespace kvasir {

enum class Resource : uint8_t { kPlace, kMemory, kStep };
enum class Tier : uint8_t { kJobsTurn, kDefault, kFlex };

// The smaller value goes first, here and in Precedence.
struct Urgency {
  int64_t priority = 0;
  Tier tier = Tier::kDefault;
  auto operator<=>(const Urgency&) const = default;
};

struct Precedence {
  Urgency urgency;
  uint64_t arrival = 0;
  uint32_t index = 0;
  auto operator<=>(const Precedence&) const = default;
};

// A flex choice is in kFlex, unless that would starve it or delay a chat.
inline Tier TierOf(const Choice& choice, Resource resource) {
  if (!choice.request->want.flex) return Tier::kDefault;
  if (resource == Resource::kPlace) return choice.has_jobs_turn ? Tier::kJobsTurn : Tier::kFlex;
  // A flex choice holds its memory like a chat during its job's turn, and once it has lost KV. It
  // gets rows like a chat while a chat waits for it.
  const bool is_exempt = resource == Resource::kMemory
                             ? choice.has_jobs_turn || choice.request->keeps_memory
                             : choice.holds_up_chat;
  return is_exempt ? Tier::kDefault : Tier::kFlex;
}

// For a waiting choice, whose priority ages.
inline Precedence PrecedenceOf(const Choice& choice, Resource resource, int64_t priority) {
  const ActiveRequest& request = *choice.request;
  const Tier tier = TierOf(choice, resource);
  // A flex choice that has left its tier also gets its client's best priority. Priority counts
  // before the tier, so endless chats of a better priority would otherwise still starve it.
  const bool is_protected = request.want.flex && tier != Tier::kFlex && resource != Resource::kStep;
  if (is_protected) priority = std::min(priority, request.party->best_priority);
  return {{priority, tier}, request.arrival, choice.index};
}

// These two are for a choice that has started.
inline Precedence PrecedenceOf(const Choice& choice, Resource resource) {
  return PrecedenceOf(choice, resource, choice.effective_rank());
}
inline Urgency UrgencyOf(const Choice& choice, Resource resource) {
  return PrecedenceOf(choice, resource).urgency;
}

// The order of running choices for memory. The last one is preempted first. Each key's best choice
// ranks before the others of all keys, and paused choices rank last.
using MemoryRank = std::tuple<bool, bool, bool, int64_t, uint32_t, uint64_t, uint32_t>;
// The tier is not compared here. Within a key it is already part of place_in_key, and between keys
// it does not count for memory.
inline MemoryRank MemoryRankOf(const Choice& choice) {
  const Precedence own = PrecedenceOf(choice, Resource::kMemory);
  return {choice.waits_for != WaitReason::kNone,
          choice.place_in_key > 0,
          choice.place_in_client > 0,
          own.urgency.priority,
          choice.place_in_key,
          own.arrival,
          own.index};
}
inline bool RanksBefore(const Choice& a, const Choice& b) {
  return MemoryRankOf(a) < MemoryRankOf(b);
}

// The next two compare a waiting choice with a holder: a choice that has a place or memory. Both
// are false for holders of another client. The waiting choice counts with the priority and tier
// that its request has asked for, so ageing and a job's turn let it preempt no other.
//
// Whether the holder is a chat of worse priority. It is preempted at once.
bool Outranks(const Choice& choice, const Choice& holder);
// Whether the holder is a less urgent flex choice. It keeps its KV if it can.
bool Displaces(const Choice& choice, const Choice& holder, Resource resource);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PRECEDENCE_H_
