#include "engine/scheduler/queue_order.h"

#include <algorithm>
#include <tuple>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxStartsBeforeFlex = 9;

// Whether a choice that has never had a place lets those of the other service tier go first.
bool DefersToOtherTier(const Choice& choice) {
  const ActiveRequest& request = *choice.request;
  const bool flex_is_due = request.party->starts_since_flex >= kMaxStartsBeforeFlex;
  return request.party->has_queued_flex && choice.placed_at < 0 && request.want.flex != flex_is_due;
}

}  // namespace

QueueOrder::QueueOrder(const ChoiceLists& lists, const Turns& turns, TimeUs ageing_us)
    : lists_(lists), turns_(turns), ageing_us_(ageing_us) {
  KV_CHECK_GT(ageing_us, 0);
}

void QueueOrder::FindBestPriorities() {
  for (const Choice* choice : lists_.queued()) {
    Party& client = *choice->request->party;
    client.best_priority = INT64_MAX;
    client.has_queued_flex = false;
    client.parent->first_in_line = nullptr;
  }
  for (const Choice* choice : lists_.queued()) {
    Party& client = *choice->request->party;
    client.best_priority = std::min<int64_t>(client.best_priority, choice->request->want.priority);
    client.has_queued_flex |= choice->request->want.flex;
  }
  for (const Choice* choice : lists_.running()) {
    int64_t& best = choice->request->party->best_priority;
    best = std::min(best, choice->effective_rank());
  }
}

// Ageing ends at the client's best priority, so that waiting gains nothing against other keys.
int64_t QueueOrder::PriorityOf(const Choice& choice, TimeUs now) const {
  const ActiveRequest& request = *choice.request;
  const int64_t aged = request.want.priority - (now - request.submitted_at) / ageing_us_;
  return std::max(aged, request.party->best_priority);
}

// Finds the first choice of each key, and then the first of those.
Choice* QueueOrder::Next(TimeUs now) {
  FindBestPriorities();
  const auto keep_first = [&](Choice* choice, Choice*& first, bool of_keys) {
    const auto order = [&](const Choice& one) {
      const Party& party = of_keys ? *one.request->party->parent : *one.request->party;
      return std::tuple(turns_.StandingOf(party, PriorityOf(one, now)),
                        !of_keys && DefersToOtherTier(one), one.request->arrival, one.index);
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

void QueueOrder::NoteStart(const Choice& choice) {
  if (choice.placed_at >= 0) return;
  Party& client = *choice.request->party;
  const bool passes_flex = client.has_queued_flex && !choice.request->want.flex;
  client.starts_since_flex = passes_flex ? client.starts_since_flex + 1 : 0;
}

}  // namespace kvasir
