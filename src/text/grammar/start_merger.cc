#include "text/grammar/start_merger.h"

#include <algorithm>
#include <tuple>
#include <unordered_set>
#include <utility>

namespace kvasir {
namespace {

// Alternatives with choices inside can combine in exponentially many ways.
constexpr size_t kMaxMergerInstructions = 200'000;
constexpr size_t kMaxMergerVisits = 1'500'000;
constexpr uint64_t kStepsPerVisit = 2;

}  // namespace

uint32_t StartMerger::Merge(Starts starts) {
  const uint32_t first = MergeFirstStep(std::move(starts));
  // Breadth first: the places with the most alternatives come before a limit is reached.
  while (!open_.empty()) {
    for (Open& open : std::exchange(open_, {})) {
      const uint32_t next = MergeFirstStep(std::move(open.starts));
      code_[open.at].next = next;
    }
  }
  merged_.clear();
  return first;
}

uint32_t StartMerger::MergeFirstStep(Starts starts) {
  using Op = GrammarInstruction::Op;
  std::sort(starts.begin(), starts.end());
  starts.erase(std::unique(starts.begin(), starts.end()), starts.end());
  const bool exhausted = added_count_ > kMaxMergerInstructions ||
                         visited_count_ > kMaxMergerVisits || !budget_.status().ok();
  if (starts.size() <= kFewStarts || exhausted) return AnyOf(starts);
  const auto [merged, is_new] = merged_.try_emplace(starts);
  if (!is_new) return merged->second;

  // Instructions that read the same bytes, or call the same rule, differ only in what follows.
  std::map<std::tuple<Op, uint8_t, uint8_t, uint32_t>, Starts> alike;
  Starts firsts;
  for (const uint32_t at : BehindSplits(std::move(starts))) {
    const GrammarInstruction& instruction = code_[at];
    // A call at the end of a rule needs no frame (states.cc), which merging would undo.
    const bool inner_call = instruction.op == Op::kCall && instruction.next != kGrammarReturnAt;
    if (instruction.op == Op::kBytes || inner_call) {
      alike[{instruction.op, instruction.low, instruction.high, instruction.other}].push_back(at);
    } else {
      firsts.push_back(at);
    }
  }
  for (auto& [step, group] : alike) {
    if (group.size() == 1) {
      firsts.push_back(group.front());
      continue;
    }
    firsts.push_back(Append(code_[group.front()]));
    for (uint32_t& at : group) at = code_[at].next;
    open_.push_back({firsts.back(), std::move(group)});
  }
  return merged->second = AnyOf(firsts);
}

// Replaces each split by its two ways. The split at the end of a loop stays: it points forward, or
// nowhere while the body of the loop is being written.
StartMerger::Starts StartMerger::BehindSplits(Starts starts) {
  Starts found;
  std::unordered_set<uint32_t> seen;
  while (!starts.empty()) {
    const uint32_t at = starts.back();
    starts.pop_back();
    if (at == kGrammarFailAt || !seen.insert(at).second) continue;
    const GrammarInstruction& instruction = code_[at];
    const bool ends_loop = instruction.next == kGrammarFailAt || instruction.next >= at;
    if (instruction.op == GrammarInstruction::Op::kSplit && !ends_loop) {
      starts.insert(starts.end(), {instruction.next, instruction.other});
    } else {
      found.push_back(at);
    }
  }
  visited_count_ += seen.size();
  budget_.Spend(kStepsPerVisit * seen.size());
  return found;
}

uint32_t StartMerger::AnyOf(const Starts& starts) {
  uint32_t any = kGrammarFailAt;
  for (const uint32_t at : starts) {
    if (at == kGrammarFailAt) continue;
    const GrammarInstruction split{.op = GrammarInstruction::Op::kSplit, .next = at, .other = any};
    any = any == kGrammarFailAt ? at : Append(split);
  }
  return any;
}

uint32_t StartMerger::Append(GrammarInstruction instruction) {
  ++added_count_;
  code_.push_back(instruction);
  return static_cast<uint32_t>(code_.size() - 1);
}

}  // namespace kvasir
