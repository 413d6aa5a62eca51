// Markers (text/marker.h), and free text between them, as pieces of a grammar.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_MARKED_TEXT_H_
#define KVASIR_TEXT_GRAMMAR_MARKED_TEXT_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/grammar/program.h"

namespace kvasir {

// `name` stands in the slots for a name or a key. Without it they take any word.
GrammarBuilder::Piece AddMarker(std::string_view marker, GrammarBuilder& builder,
                                std::optional<GrammarBuilder::Piece> name = {});

// The little white space that models write between two markers, or none.
GrammarBuilder::Piece AddGap(GrammarBuilder& builder);

// A way out of free text.
struct TextExit {
  std::string text;            // Not empty.
  GrammarBuilder::Piece then;  // What follows `text`. Never: the text cannot occur.
  bool at_start = false;       // It counts only if nothing but white space stands before it.
};

// Any text up to the first place where it ends with the text of an exit, and then what follows that
// exit or a longer one that begins with it. `may_end`: the text may also end without an exit.
// Source: Aho and Corasick, "Efficient string matching", CACM 1975, for the states.
GrammarBuilder::Piece AddFreeText(const std::vector<TextExit>& exits, bool may_end,
                                  GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_MARKED_TEXT_H_
