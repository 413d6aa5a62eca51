#include "engine/scheduler/choice_lists.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "engine/scheduler/precedence.h"

namespace kvasir {
namespace {

// The state diagram of docs/dev/SCHEDULING.md, with the rare transitions that it omits.
bool IsTransition(ChoiceState from, ChoiceState to) {
  using enum ChoiceState;
  if (to == kDone) return true;
  const bool to_queue = to == kQueued || to == kPreempted;
  switch (from) {
    case kBehindStem:
      return to_queue || to == kRunning;
    case kQueued:
    case kPreempted:
      return to == kAwaitingPrefix || to == kLoading;
    case kAwaitingPrefix:
      return to_queue;
    case kLoading:
      return to_queue || to == kAwaitingPrefix || to == kRunning;
    case kRunning:
      return to == kYielding || to == kSaving || to == kSuspended || to == kPreempted ||
             to == kLoading;
    case kYielding:
    case kSaving:
      return to == kRunning || to == kPreempted;
    case kSuspended:
      return to == kRunning || to == kPreempted || to == kDraining;
    case kDraining:
      return to == kSuspended || to == kPreempted;
    case kDone:
      break;
  }
  return false;
}

}  // namespace

ChoiceLists::ChoiceLists(const SchedulerOptions& options, KvCache& kv, BlocksInFlight& in_flight,
                         Turns& turns)
    : kv_(kv), in_flight_(in_flight), turns_(turns) {
  queue_.reserve(options.max_queue + options.max_batch);
  running_.reserve(options.max_batch);
  loading_.reserve(options.max_batch);
  suspended_.reserve(MaxSuspended(options.max_batch) + 1);
}

void ChoiceLists::Move(Choice& choice, ChoiceState to) {
  const ChoiceState from = std::exchange(choice.state_, to);
  KV_CHECK(IsTransition(from, to));
  const auto follow = [&choice](std::vector<Choice*>& list, bool was_in, bool is_in) {
    if (was_in && !is_in) std::erase(list, &choice);
    if (is_in && !was_in) list.push_back(&choice);
  };
  follow(queue_, IsInQueue(from), IsInQueue(to));
  follow(running_, IsInBatch(from), IsInBatch(to));
  follow(loading_, from == ChoiceState::kLoading, to == ChoiceState::kLoading);
  follow(suspended_, from == ChoiceState::kSuspended, to == ChoiceState::kSuspended);

  if (HasPlace(from) && !HasPlace(to)) Turns::LeavePlace(choice);
  if (HasPlace(to) && !HasPlace(from)) {
    choice.inherited_rank = INT64_MAX;
    // Until the next Rank, the newcomer counts as the last of its client and of its key.
    choice.place_in_client = choice.request->party->places;
    choice.place_in_key = choice.request->party->parent->places;
    turns_.TakePlace(choice);
  }

  const std::vector<BlockHash>& names = choice.request->want.names;
  // A choice from the queue will compute the rest of its prompt, so others may await those blocks.
  // A fork does not come from the queue, and has the whole prompt already.
  if (IsInBatch(to) && IsInQueue(from)) {
    in_flight_.Add(choice, names, kv_.passed_blocks(choice.kv), SIZE_MAX);
  }
  if (IsInBatch(from) && !IsInBatch(to)) {
    in_flight_.Remove(choice, names, 0, SIZE_MAX);
    choice.planned = false;
    choice.drafter.reset();
  }
  if (HasSequence(from) && !HasSequence(to)) kv_.Close(choice.kv);
}

// The order seldom changes, so each key is usually computed only once.
template <typename KeyOf>
void ChoiceLists::SortRunning(const KeyOf& key_of) {
  if (running_.empty()) return;
  auto before = key_of(*running_.front());
  const bool is_sorted =
      std::all_of(running_.begin() + 1, running_.end(), [&](const Choice* choice) {
        const auto own = key_of(*choice);
        return std::exchange(before, own) < own;
      });
  if (!is_sorted) std::ranges::sort(running_, {}, [&](const Choice* one) { return key_of(*one); });
}

// This takes two sorts, because RanksBefore needs each choice's position within its key and its
// client, and those positions follow from the precedence.
void ChoiceLists::Rank() {
  SortRunning([](const Choice& one) { return PrecedenceOf(one, Resource::kMemory); });
  for (const Choice* choice : running_) {
    choice->request->party->ranked_count = choice->request->party->parent->ranked_count = 0;
  }
  for (Choice* choice : running_) {
    choice->place_in_client = choice->request->party->ranked_count++;
    choice->place_in_key = choice->request->party->parent->ranked_count++;
  }
  SortRunning(MemoryRankOf);
}

}  // namespace kvasir
