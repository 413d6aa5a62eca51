#include "engine/draft/guess_sampler.h"

#include <algorithm>
#include <cmath>

namespace kvasir {

GuessSampler::GuessSampler(uint32_t vocab_size, uint32_t draft_vocab_size)
    : vocab_size_(vocab_size), scratch_(vocab_size) {
  if (draft_vocab_size < vocab_size) padded_.assign(vocab_size, -INFINITY);
}

void GuessSampler::Append(const Sequence& sequence, const LogitsRow& draft_logits,
                          Guesses* guesses) {
  const LogitsRow logits = InModelLength(draft_logits);
  const TokenId token = sequence.Choose(logits, scratch_, guesses->all());
  guesses->tokens[guesses->count] = token;
  guesses->confidences[guesses->count] =
      std::exp(logits.values[static_cast<size_t>(Index(token))] - LogSumExp(logits));
  ++guesses->count;
  guesses->is_final = sequence.EndsAnswer(token);
}

LogitsRow GuessSampler::InModelLength(const LogitsRow& logits) {
  if (logits.values.size() == vocab_size_) return logits;
  if (padded_.empty()) return logits.values.first(vocab_size_);
  std::ranges::copy(logits.values, padded_.begin());
  return padded_;
}

}  // namespace kvasir
