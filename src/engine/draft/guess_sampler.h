// GuessSampler: chooses a guess from logits over the model's own vocabulary.
//
// The guess is what the answer's Sequence chooses from them: with the same grammar, penalties and random
// number as it will use for the model's logits.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_DRAFT_GUESS_SAMPLER_H_
#define KVASIR_ENGINE_DRAFT_GUESS_SAMPLER_H_

#include <cstdint>
#include <vector>

#include "engine/draft/guesses.h"
#include "engine/sampling/sampler.h"
#include "engine/scheduler/sequence.h"
#include "kernels/rows/logits_row.h"

namespace kvasir {

class GuessSampler {
 public:
  // The lengths of a row of logits. Embeddings differ in their padding.
  GuessSampler(uint32_t vocab_size, uint32_t draft_vocab_size);

  // Appends a guess. REQUIRES: `guesses` has room for it.
  void Append(const Sequence& sequence, const LogitsRow& draft_logits, Guesses* guesses);

 private:
  LogitsRow InModelLength(const LogitsRow& logits);

  const uint32_t vocab_size_;
  SamplerScratch scratch_;
  std::vector<float> padded_;  // A row of logits, if the draft's are shorter than the model's.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_GUESS_SAMPLER_H_
