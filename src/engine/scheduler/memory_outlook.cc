#include "engine/scheduler/memory_outlook.h"

#include <algorithm>

namespace kvasir {

MemoryOutlook::MemoryOutlook(const SchedulerOptions& options, const KvCache& kv,
                             const ChoiceLists& lists)
    : step_tokens_(options.max_batch_tokens),
      max_tokens_(kv.max_sequence_tokens()),
      holds_two_contexts_(2 * KvSequenceBytes(kv.layout(), max_tokens_, /*step_tokens=*/1) <=
                          kv.budget().total_bytes()),
      lists_(lists),
      fit_(kv) {
  demands_.reserve(kv.max_computing());
  closed_.reserve(kv.max_computing());
  newcomers_.reserve(size_t{options.max_batch} + 1);
}

template <typename Growth>
bool MemoryOutlook::Fits(const Change& change, uint32_t step_tokens, const Growth& growth) const {
  demands_.clear();
  newcomers_.clear();
  closed_.assign(change.loads.begin(), change.loads.end());
  const auto add = [&](const Choice& choice) {
    const bool leaves = std::ranges::count(change.victims, &choice) > 0 ||
                        (change.without_suspended && choice.state() == ChoiceState::kSuspended);
    const uint32_t generated = std::min(choice.sequence->room(), growth(choice));
    const uint32_t tokens = std::min(choice.known_tokens() + generated, max_tokens_);
    if (leaves) {
      if (HasSequence(choice.state())) closed_.push_back(choice.kv);
    } else if (HasSequence(choice.state())) {
      demands_.push_back({choice.kv, tokens});
    } else {
      newcomers_.push_back({choice.prompt(), choice.given_max_tokens(), choice.reuses(), tokens});
    }
  };
  for (const auto choices : {lists_.running(), lists_.suspended(), lists_.loading()}) {
    for (const Choice* choice : choices) {
      if (choice != change.newcomer) add(*choice);
    }
  }
  if (change.newcomer != nullptr) add(*change.newcomer);
  // A choice that runs alone fits: Submit has checked that, and all other blocks can be evicted.
  const bool is_alone = demands_.size() + newcomers_.size() <= 1 && step_tokens == step_tokens_;
  return is_alone || fit_.FitsTogether({demands_, step_tokens, newcomers_, closed_});
}

bool MemoryOutlook::AllCanGrow(const Change& change, uint32_t tokens) const {
  return Fits(change, step_tokens_, [tokens](const Choice&) { return tokens; });
}

bool MemoryOutlook::AllowsStepsOf(uint32_t rows) const {
  return Fits({}, rows, [](const Choice&) { return 1U; });
}

bool MemoryOutlook::EachCanFinish(const Change& change) const {
  const auto can_finish = [&](const Choice* one) {
    return Fits(change, step_tokens_,
                [one](const Choice& choice) { return &choice == one ? UINT32_MAX : 1; });
  };
  return (change.newcomer == nullptr || can_finish(change.newcomer)) &&
         std::ranges::all_of(lists_.suspended(), can_finish) &&
         std::ranges::all_of(lists_.running(), can_finish) &&
         std::ranges::all_of(lists_.loading(), can_finish);
}

// Only three quarters of each answer count. By default a full batch just fits, and without this
// margin, rounding could make it look overcommitted.
bool MemoryOutlook::IsOvercommitted(const Change& change) const {
  return !Fits(change, step_tokens_,
               [](const Choice& choice) { return choice.sequence->room() / 4 * 3; });
}

}  // namespace kvasir
