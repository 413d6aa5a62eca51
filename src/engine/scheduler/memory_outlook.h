// MemoryOutlook: whether the choices that hold KV memory could grow, after a change that admission
// considers. Loading choices count with their whole prompts. The questions have no effects.
//
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_ENGINE_SCHEDULER_MEMORY_OUTLOOK_H_
#define KVASIR_ENGINE_SCHEDULER_MEMORY_OUTLOOK_H_

#include <cstdint>
#include <span>
#include <vector>

#include "engine/scheduler/choice_lists.h"
#include "engine/scheduler/scheduler_options.h"
#include "kv/kv_fit.h"

namespace kvasir {

class MemoryOutlook {
 public:
  struct Change {
    const Choice* newcomer = nullptr;       // The choice that would start.
    std::span<Choice* const> victims = {};  // They give up their memory.
    bool without_suspended = false;         // So do all suspended choices.
    // The sequences with which StoreLoader protects loaded blocks. They count as closed, because
    // their blocks are already counted for the loading choices.
    std::span<const SequenceId> loads = {};
  };

  // The references must outlive it.
  MemoryOutlook(const SchedulerOptions& options, const KvCache& kv, const ChoiceLists& lists);

  // All can finish their prompts, and generate so many more tokens.
  bool AllCanGrow(const Change& change, uint32_t tokens) const;
  // All can finish their prompts in steps of `rows` rows.
  bool AllowsStepsOf(uint32_t rows) const;
  // All can reach their max_tokens at the same time.
  bool AllCanFinish(const Change& change) const { return AllCanGrow(change, UINT32_MAX); }
  // After one more step of all, any one of them could reach its max_tokens while the others pause.
  bool EachCanFinish(const Change& change) const;
  // Their max_tokens are clearly beyond the memory, so that they fit only if some end early.
  bool IsOvercommitted(const Change& change) const;
  bool holds_two_contexts() const { return holds_two_contexts_; }

 private:
  // Whether all choices fit after the change, if each generates `growth(choice)` more tokens.
  template <typename Growth>
  bool Fits(const Change& change, uint32_t step_tokens, const Growth& growth) const;

  const uint32_t step_tokens_;
  const uint32_t max_tokens_;
  const bool holds_two_contexts_;
  const ChoiceLists& lists_;
  mutable KvFit fit_;  // All of these are scratch.
  mutable std::vector<KvDemand> demands_;
  mutable std::vector<KvNewcomer> newcomers_;
  mutable std::vector<SequenceId> closed_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_MEMORY_OUTLOOK_H_
