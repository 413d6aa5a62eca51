// PatternSearch: whether a known text, such as the name of a property, matches a schema's pattern.
// It uses the automata that constrain strings, so both agree. Each pattern is compiled once.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_PATTERN_SEARCH_H_
#define KVASIR_TEXT_GRAMMAR_PATTERN_SEARCH_H_

#include <map>
#include <string>
#include <string_view>
#include <utility>

#include "text/grammar/program.h"
#include "text/grammar/regex.h"

namespace kvasir {

class PatternSearch {
 public:
  explicit PatternSearch(WorkBudget* budget) : budget_(*budget) {}

  // InvalidArgument, beginning with `path`: the pattern is unsupported, or JavaScript and Python
  // may disagree about this text.
  StatusOr<bool> Matches(std::string_view pattern, std::string_view text, std::string_view path);

 private:
  StatusOr<bool> Search(const std::string& pattern, RegexUse use, std::string_view text);

  WorkBudget& budget_;
  std::map<std::pair<std::string, RegexUse>, GrammarProgram> programs_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_PATTERN_SEARCH_H_
