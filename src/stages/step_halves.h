// StepHalves: cuts a step that mixes decode and prefill into two steps that give the same bits.
//
// The server can then compute the second half while the stages work on the first. The first half
// has all sequences that need logits, and is filled up to half of the step's rows (tokens) with
// prefill. Decode alone is limited by memory bandwidth, so those extra rows cost little.
//
// For example, 4 decoding sequences and 60 rows of a prompt become a first half with the 4 and 28
// rows of the prompt, and a second half with the other 32.
// Thread: a value. It refers to the tokens and the block tables of the whole step.
#ifndef KVASIR_STAGES_STEP_HALVES_H_
#define KVASIR_STAGES_STEP_HALVES_H_

#include <cstdint>
#include <vector>

#include "kv/layout.h"
#include "model/batch.h"
#include "model/config/model_config.h"

namespace kvasir {

class StepHalves {
 public:
  // A step with fewer rows is not cut. It mostly reads weights, so its halves are hardly faster.
  // If the processes share one machine's memory, the halves are even slower, and the scheduler
  // would answer that with ever smaller prefill chunks.
  static constexpr uint32_t kMinRows = 16;

  // `config` says whether a cut may fall inside an image, and `layout` whether the halves must pass
  // on recurrent states or unquantized keys. The first half must run before the second.
  StepHalves(const Batch& whole, const ModelConfig& config, const KvLayout& layout);
  StepHalves(const StepHalves&) = delete;
  StepHalves& operator=(const StepHalves&) = delete;

  const Batch& first() const { return first_; }
  // It needs no logits. It has no sequences if the step is not cut.
  const Batch& second() const { return second_; }

 private:
  // Gives the first `first_rows` rows of `prompt` to the first half, and the others to the second.
  void AddInTwo(const BatchSequence& prompt, uint32_t first_rows, const KvLayout& layout);

  Batch first_;
  Batch second_;
  // At most one prompt is in both halves. These are the slots to which the first half writes its
  // recurrent states (StateView::to).
  std::vector<BlockId> first_slots_;
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_STEP_HALVES_H_
