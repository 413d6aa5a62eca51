// StepHalves: a step with streams and prompts, cut into two steps that give the same bits.
//
// The first has all rows with logits, and is filled up to half of the rows with those of prompts.
// So they use the arithmetic that the streams would leave idle while the weights are read.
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
  // A smaller step mostly reads weights, so its halves are hardly faster. If processes share a
  // machine's memory they are slower, and pacing would shrink the steps further and further.
  static constexpr uint32_t kMinRows = 16;

  StepHalves(const Batch& whole, const ModelConfig& config, const KvLayout& layout);
  StepHalves(const StepHalves&) = delete;
  StepHalves& operator=(const StepHalves&) = delete;

  const Batch& first() const { return first_; }
  const Batch& second() const { return second_; }  // It has no logits, and may be empty.

 private:
  void AddInTwo(const BatchSequence& prompt, uint32_t first_rows, const KvLayout& layout);

  Batch first_;
  Batch second_;
  std::vector<BlockId> first_slots_;  // StateView::to of the prompt that both halves have.
};

}  // namespace kvasir

#endif  // KVASIR_STAGES_STEP_HALVES_H_
