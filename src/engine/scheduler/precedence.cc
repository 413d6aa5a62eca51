#include "engine/scheduler/precedence.h"

namespace kvasir {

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
