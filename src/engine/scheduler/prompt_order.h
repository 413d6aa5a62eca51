// PromptOrder: the order in which running prompts get the rows of a step.
//
// At equal priority and tier, the shortest remaining prompt goes first, so that it does not wait for a
// long one. Two shares come before that:
//
// - The oldest prompt gets at least every eighth step. Once equally urgent prompts have passed it by
//   half its length, it gets as many rows as they do. Such a share for every prompt that has waited
//   long would make all of them end late.
// - A key or client whose prompts have had no rows for three seconds goes next.
//
// Thread: engine thread. Nothing allocates.
#ifndef KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_
#define KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_

#include <cstdint>
#include <span>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/step_cost.h"
#include "kv/kv_cache.h"

namespace kvasir {

// The prompt rows that take as long as the encoder needs for the choice's next images.
uint32_t RowsForEncoding(const Choice& choice, const StepCost& cost);

class PromptOrder {
 public:
  // The references must outlive it.
  PromptOrder(const KvCache& kv, const StepCost& cost) : kv_(kv), cost_(cost) {}

  void Sort(std::span<Choice*> prompts, TimeUs now);
  // Whether the last Sort has put this prompt first for the oldest's share.
  bool IsOwed(const Choice& prompt) const { return is_oldest_owed_ && &prompt == oldest_; }
  // The step computes so many rows of a prompt of the last Sort, or encodes for as long.
  void NoteRows(const Choice& prompt, uint32_t rows, bool is_paced);

 private:
  const KvCache& kv_;
  const StepCost& cost_;
  Choice* oldest_ = nullptr;
  bool is_oldest_owed_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_
