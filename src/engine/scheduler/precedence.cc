#include "engine/scheduler/precedence.h"

#include <algorithm>
#include <tuple>

#include "engine/scheduler/turns.h"

namespace kvasir {

Tier TierOf(const Choice& choice, Resource resource) {
  if (!choice.request->want.flex) return Tier::kDefault;
  if (resource == Resource::kPlace) return choice.has_jobs_turn ? Tier::kJobsTurn : Tier::kFlex;
  // A flex choice holds its memory like a chat during its job's turn, and once it has lost KV. It
  // gets rows like a chat while a chat waits for it.
  const bool is_exempt = resource == Resource::kMemory
                             ? choice.has_jobs_turn || choice.request->keeps_memory
                             : choice.holds_up_chat;
  return is_exempt ? Tier::kDefault : Tier::kFlex;
}

Precedence PrecedenceOf(const Choice& choice, Resource resource, int64_t priority) {
  const ActiveRequest& request = *choice.request;
  const Tier tier = TierOf(choice, resource);
  // A flex choice that has left its tier also gets its client's best priority. Priority counts
  // before the tier, so endless chats of a better priority would otherwise still starve it.
  const bool is_protected = request.want.flex && tier != Tier::kFlex && resource != Resource::kStep;
  if (is_protected) priority = std::min(priority, request.party->best_priority);
  return {{priority, tier}, request.arrival, choice.index};
}

Precedence PrecedenceOf(const Choice& choice, Resource resource) {
  return PrecedenceOf(choice, resource, choice.effective_rank());
}

Urgency UrgencyOf(const Choice& choice, Resource resource) {
  return PrecedenceOf(choice, resource).urgency;
}

// The tier is not compared here. Within a key it is already part of place_in_key, and between keys
// it does not count for memory.
bool RanksBefore(const Choice& a, const Choice& b) {
  const auto order = [](const Choice& choice) {
    const Precedence own = PrecedenceOf(choice, Resource::kMemory);
    return std::tuple(choice.waits_for != WaitReason::kNone, choice.place_in_key > 0,
                      choice.place_in_client > 0, own.urgency.priority, choice.place_in_key,
                      own.arrival, own.index);
  };
  return order(a) < order(b);
}

bool Outranks(const Choice& choice, const Choice& holder) {
  const ActiveRequest& held = *holder.request;
  return held.party == choice.request->party && !held.want.flex &&
         choice.request->want.priority < UrgencyOf(holder, Resource::kMemory).priority;
}

bool Displaces(const Choice& choice, const Choice& holder, Resource resource) {
  const GenerateRequest& want = choice.request->want;
  const Urgency asked = {want.priority, want.flex ? Tier::kFlex : Tier::kDefault};
  return holder.request->party == choice.request->party && holder.request->want.flex &&
         asked < UrgencyOf(holder, resource);
}

}  // namespace kvasir
