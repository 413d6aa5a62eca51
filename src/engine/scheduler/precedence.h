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

#include <compare>
#include <cstdint>

#include "engine/scheduler/active_request.h"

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
Tier TierOf(const Choice& choice, Resource resource);
// For a waiting choice, whose priority ages.
Precedence PrecedenceOf(const Choice& choice, Resource resource, int64_t priority);
// These two are for a choice that has started.
Precedence PrecedenceOf(const Choice& choice, Resource resource);
Urgency UrgencyOf(const Choice& choice, Resource resource);

// The order of running choices for memory. The last one is preempted first. Each key's best choice
// ranks before the others of all keys, and paused choices rank last.
bool RanksBefore(const Choice& a, const Choice& b);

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
