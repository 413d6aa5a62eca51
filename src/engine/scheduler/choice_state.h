// ChoiceState: where a choice stands between its arrival and its end. docs/dev/SCHEDULING.md has a
// diagram, and ChoiceLists::Move makes all transitions. Thread: values.
#ifndef KVASIR_ENGINE_SCHEDULER_CHOICE_STATE_H_
#define KVASIR_ENGINE_SCHEDULER_CHOICE_STATE_H_

#include <cstdint>

namespace kvasir {

// The order matters: the functions below test for ranges of states.
enum class ChoiceState : uint8_t {
  kBehindStem,      // A further choice that waits for the prefill of choice 0, the stem.
  kQueued,          // It waits to start, and holds nothing.
  kPreempted,       // The same, after it has run. Its KV is evictable.
  kAwaitingPrefix,  // Its next block is in flight for another choice.
  kSuspended,       // It has given up its place, but keeps its KV.
  kLoading,         // A place and memory are set aside for it, while the stores deliver its KV.
  kRunning,
  kYielding,  // It runs to its next block border, where it is to give way.
  kSaving,    // It pauses until a store has the KV of every victim, or it lends its place.
  kDraining,  // It was suspended, and runs to its border on the place of a choice that pauses.
  kDone,
};

constexpr bool IsInQueue(ChoiceState state) {
  return state >= ChoiceState::kQueued && state <= ChoiceState::kLoading;
}
constexpr bool IsInBatch(ChoiceState state) {
  return state >= ChoiceState::kRunning && state <= ChoiceState::kDraining;
}
constexpr bool HasPlace(ChoiceState state) {
  return state >= ChoiceState::kLoading && state <= ChoiceState::kSaving;
}
constexpr bool RunsToBorder(ChoiceState state) {
  return state == ChoiceState::kYielding || state == ChoiceState::kDraining;
}
// Whether Choice::kv is an open sequence of the cache.
constexpr bool HasSequence(ChoiceState state) {
  return IsInBatch(state) || state == ChoiceState::kSuspended;
}

// How much of an open choice's KV a store is known to have (engine/stores/store_probes.h).
enum class StoredPart : uint8_t {
  kUnknown,
  kTooLittle,
  kEarlierBlocks,  // It has the blocks that were sent so far, so it will probably take the rest.
  kRestUnderWay,   // The choice stands at a block border, and the store is writing the rest.
  kAll,            // All that the choice needs to go on from the border at which it stands.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_CHOICE_STATE_H_
