// Guesses: what a draft expects after the known tokens of one answer, in the model's tokens.
#ifndef KVASIR_ENGINE_DRAFT_GUESSES_H_
#define KVASIR_ENGINE_DRAFT_GUESSES_H_

#include <array>
#include <cstdint>
#include <span>

#include "base/ids.h"
#include "engine/draft/speculation.h"

namespace kvasir {

struct Guesses {
  std::array<TokenId, kMaxDraftTokens> tokens{};
  // The draft's probability of each token, if all before it are right.
  std::array<float, kMaxDraftTokens> confidences{};
  uint32_t count = 0;
  uint32_t round_count = 0;  // The steps of the draft that have made them.
  // The confidence of further guessed bytes, which are no whole character yet.
  float open_confidence = 1;
  bool is_final = false;  // The draft cannot go on.

  std::span<const TokenId> all() const { return {tokens.data(), count}; }
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_GUESSES_H_
