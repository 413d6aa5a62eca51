// Intersection: the texts that several grammars allow together, as a piece of another grammar.
//
// Only for grammars that need no stack and few states, such as regular expressions. The states of
// all of them are followed side by side, character by character; each combination becomes a rule.
// Thread: pure function. Cost: some microseconds a state.
#ifndef KVASIR_TEXT_GRAMMAR_INTERSECTION_H_
#define KVASIR_TEXT_GRAMMAR_INTERSECTION_H_

#include <cstddef>
#include <vector>

#include "base/status.h"
#include "text/grammar/program.h"

namespace kvasir {

inline constexpr size_t kMaxIntersectionStates = 8000;

struct CharacterGrammar {
  explicit CharacterGrammar(WorkBudget* budget) : builder(budget) {}

  GrammarBuilder builder;  // Its texts are ASCII.
  GrammarBuilder::Piece root{};
  bool forbidden = false;  // The texts that it allows are left out.
};

// The texts that every one of `grammars` allows, and none that is forbidden, with at most
// `max_length` characters. Never if there are none. The length is counted, so it adds no states.
// InvalidArgument as GrammarBuilder::Build; ResourceExhausted: too many states.
// REQUIRES: one is not forbidden.
StatusOr<GrammarBuilder::Piece> AddIntersection(std::vector<CharacterGrammar>& grammars,
                                                uint32_t max_length,
                                                GrammarBuilder::Spelling spelling,
                                                GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_INTERSECTION_H_
