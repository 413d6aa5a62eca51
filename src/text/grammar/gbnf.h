// GBNF, the grammar notation of llama.cpp, as a piece of a grammar.
//
//   root  ::= "yes" | "no" | list      # A comment.
//   list  ::= "[" [0-9]+ ("," [0-9]+){0,3} "]"
//
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_GBNF_H_
#define KVASIR_TEXT_GRAMMAR_GBNF_H_

#include <string_view>

#include "base/status.h"
#include "text/grammar/program.h"

namespace kvasir {

// The rule "root" of `text`. InvalidArgument names the line that is wrong.
StatusOr<GrammarBuilder::Piece> AddGbnf(std::string_view text, GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_GBNF_H_
