// PrefillTimes: notices a long prefill that spends over a third of its time in attention. The
// server can then suggest a KV type with faster attention.
//
// Thread: one thread calls Add; any thread may call attention_dominated.
#ifndef KVASIR_MODEL_CPU_PREFILL_TIMES_H_
#define KVASIR_MODEL_CPU_PREFILL_TIMES_H_

#include <atomic>
#include <cstdint>

#include "model/step_counters.h"

namespace kvasir {

class PrefillTimes {
 public:
  // Callers do not add steps with shorter chunks, which may be draft tokens instead of a prompt.
  static constexpr uint32_t kMinChunkTokens = 32;
  static constexpr uint32_t kLongTokens = 4096;  // A prefill is long from so many tokens on.

  // Adds the times of a step whose longest prefill chunk has `tokens` tokens from position `start`
  // on. `step` must have the times of that step alone. A chunk that begins before the end of the
  // previous one counts as a new prompt.
  void Add(uint32_t start, uint32_t tokens, const StepProfile& step) {
    if (start < prompt_.end) prompt_ = {};  // Another prompt has begun.
    const StepProfile::Ticks& attention = step.phases[static_cast<size_t>(StepPhase::kAttention)];
    prompt_.end = start + tokens;
    prompt_.tokens += tokens;
    prompt_.attention_ticks += attention.work + attention.wait;
    prompt_.ticks += step.total();
    if (prompt_.tokens >= kLongTokens && 3 * prompt_.attention_ticks > prompt_.ticks) {
      attention_dominated_ = true;
    }
  }

  // Whether there has ever been such a prefill.
  bool attention_dominated() const { return attention_dominated_; }

 private:
  // Sums over the steps of the current prompt.
  struct Prompt {
    uint32_t end = 0;  // The position after its latest chunk.
    uint32_t tokens = 0;
    uint64_t attention_ticks = 0;
    uint64_t ticks = 0;
  };

  Prompt prompt_;
  std::atomic<bool> attention_dominated_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_PREFILL_TIMES_H_
