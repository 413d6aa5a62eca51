#include "engine/scheduler/queue_order.h"

#include <algorithm>
#include <tuple>

#include "base/check.h"
#include "engine/scheduler/precedence.h"

namespace kvasir {

QueueOrder::QueueOrder(const ChoiceLists& lists, const Turns& turns, TimeUs ageing_us)
    : lists_(lists), turns_(turns), ageing_us_(ageing_us) {
  KV_CHECK_GT(ageing_us, 0);
}

// Finds the limits of ageing for each client, and resets each key's first_in_line.
void QueueOrder::FindBestPriorities() {
  for (const auto choices : {lists_.queued(), lists_.running()}) {
    for (const Choice* choice : choices) {
      Party& client = *choice->request->party;
      client.best_priority = client.best_flex_priority = INT64_MAX;
      client.parent->first_in_line = nullptr;
    }
  }
  for (const auto choices : {lists_.queued(), lists_.running()}) {
    for (const Choice* choice : choices) {
      Party& client = *choice->request->party;
      const int64_t asked = choice->request->want.priority;
      client.best_priority = std::min(
          client.best_priority, IsInBatch(choice->state()) ? choice->effective_rank() : asked);
      if (choice->request->want.flex)
        client.best_flex_priority = std::min(client.best_flex_priority, asked);
    }
  }
}

// Ageing ends at the client's best priority, so that waiting gains nothing against other keys. A job
// ages only within its tier, or one urgent chat would lift it above all other chats.
int64_t QueueOrder::PriorityOf(const Choice& choice, TimeUs now) const {
  const ActiveRequest& request = *choice.request;
  const int64_t aged = request.want.priority - (now - request.submitted_at) / ageing_us_;
  const bool is_flex = request.want.flex;
  return std::max(aged, is_flex ? request.party->best_flex_priority : request.party->best_priority);
}

// Finds the first choice of each key by comparing its clients, and then the first of those by
// comparing the keys.
Choice* QueueOrder::Next(TimeUs now) {
  FindBestPriorities();
  const auto keep_first = [&](Choice* choice, Choice*& first, bool of_keys) {
    const auto order = [&](const Choice& one) {
      const Party& party = of_keys ? *one.request->party->parent : *one.request->party;
      const Precedence own = PrecedenceOf(one, Resource::kPlace, PriorityOf(one, now));
      return std::tuple(turns_.StandingOf(party, own.urgency.priority), own);
    };
    if (first == nullptr || order(*choice) < order(*first)) first = choice;
  };
  for (Choice* choice : lists_.queued()) {
    if (choice->waits_for != WaitReason::kNone) continue;
    keep_first(choice, choice->request->party->parent->first_in_line, /*of_keys=*/false);
  }
  Choice* first = nullptr;
  for (Choice* choice : lists_.queued()) {
    if (choice == choice->request->party->parent->first_in_line) {
      keep_first(choice, first, /*of_keys=*/true);
    }
  }
  return first;
}

}  // namespace kvasir
