// Whether an answer has fallen into a loop. Thread: a pure function.
#ifndef KVASIR_API_HANDOVER_REPETITION_H_
#define KVASIR_API_HANDOVER_REPETITION_H_

#include <span>

#include "base/ids.h"

namespace kvasir {

// True if nearly all of the last stretches of 16 tokens have come at least twice before. A text that is
// quoted once, or a list whose items share only their frame, is no loop. O(tokens).
bool RepeatsItself(std::span<const TokenId> tokens);

}  // namespace kvasir

#endif  // KVASIR_API_HANDOVER_REPETITION_H_
