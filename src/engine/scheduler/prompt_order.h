// PromptOrder: the order in which running prompts get the rows of a step.
//
// At equal priority and tier, the shortest remaining prompt goes first, so that it does not wait for a
// long one. Two shares come before that:
//
// - The oldest prompt gets at least every eighth step.
// - A prompt is *behind* once others have passed it by half its length. It then gets as many rows as
//   they do. Prompts that are behind have that share between them, or all of them would end late.
//   A key or client with fewer places has its own.
//
// The prompt that goes first because of one of these shares is *owed* the step. The other prompts
// that get rows are its *passers*.
//
// Thread: engine thread. Nothing allocates.
#ifndef KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_
#define KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_

#include <cstdint>
#include <span>
#include <tuple>
#include <vector>

#include "engine/scheduler/active_request.h"
#include "engine/scheduler/precedence.h"
#include "engine/scheduler/step_cost.h"
#include "kv/kv_cache.h"

namespace kvasir {

// The prompt rows that take as long as the encoder needs for the choice's next images.
uint32_t RowsForEncoding(const Choice& choice, const StepCost& cost);

class PromptOrder {
 public:
  // The references must outlive it.
  PromptOrder(const KvCache& kv, const StepCost& cost, uint32_t max_batch) : kv_(kv), cost_(cost) {
    keyed_.reserve(max_batch);
  }

  // REQUIRES: there are prompts, in the order of RanksBefore, and they stay in place during the calls of NoteRows.
  void Sort(std::span<Choice*> prompts);
  // Whether the last Sort has put this prompt first for its share.
  bool IsOwed(const Choice& prompt) const { return &prompt == owed_; }
  // Whether the prompt is owed the step, and may take it without regard to the streams' pace. Its
  // passers did so too, and paced rows could not keep up with theirs.
  bool IsOwedUnpaced(const Choice& prompt) const { return IsOwed(prompt) && !passers_were_paced_; }
  // The step computes so many rows of a prompt of the last Sort, or encodes for as long.
  void NoteRows(Choice& prompt, uint32_t rows, bool is_paced);

 private:
  Choice* FindOwed();

  const KvCache& kv_;
  const StepCost& cost_;
  // By urgency, rows and rank.
  std::vector<std::tuple<Urgency, uint32_t, uint32_t, Choice*>> keyed_;
  std::span<Choice*> prompts_;
  Choice* owed_ = nullptr;
  bool has_passer_ = false;          // A prompt that is not owed has rows in this step.
  bool passers_were_paced_ = false;  // All passers were paced, in the last step that had any.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PROMPT_ORDER_H_
