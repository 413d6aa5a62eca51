// StartMerger: joins the equal beginnings of many alternatives, as a trie does.
//
// The automaton follows every alternative that is still possible, and gives up beyond a few thousand
// (states.h). Values of an enum, names of tools and the branches of a tagged union mostly begin
// alike. Once they are merged, only a few of them are followed at any place.
//
// Merging never changes which texts are allowed. It stops at its limits and leaves the rest as it
// is, so it cannot make a grammar fail.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_START_MERGER_H_
#define KVASIR_TEXT_GRAMMAR_START_MERGER_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <vector>

#include "text/grammar/program.h"
#include "text/work_budget.h"

namespace kvasir {

class StartMerger {
 public:
  static constexpr size_t kFewStarts = 32;  // So many alternatives are followed side by side.

  // Both must outlive it.
  StartMerger(std::vector<GrammarInstruction>* code, WorkBudget* budget)
      : code_(*code), budget_(*budget) {}

  // Appends instructions that allow what any of `starts` allows, and returns the first of them.
  uint32_t Merge(std::vector<uint32_t> starts);

  size_t added_count() const { return added_count_; }  // Instructions, over all calls.

 private:
  using Starts = std::vector<uint32_t>;
  // An appended instruction whose `next` will be the merger of `starts`.
  struct Open {
    uint32_t at;
    Starts starts;
  };

  uint32_t MergeFirstStep(Starts starts);
  Starts BehindSplits(Starts starts);
  uint32_t AnyOf(const Starts& starts);
  uint32_t Append(GrammarInstruction instruction);

  std::vector<GrammarInstruction>& code_;
  WorkBudget& budget_;
  std::vector<Open> open_;
  std::map<Starts, uint32_t> merged_;  // Two spellings of a character lead to the same starts.
  size_t added_count_ = 0;
  size_t visited_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_START_MERGER_H_
