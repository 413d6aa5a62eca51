// PromptPlaces: where later prompts are likely to leave this one. The cache keeps windows and states
// there (window_ends.h, checkpoints.h). A value.
#ifndef KVASIR_KV_PROMPT_PLACES_H_
#define KVASIR_KV_PROMPT_PLACES_H_

#include <cstdint>

namespace kvasir {

// Each is a number of tokens from the prompt's beginning; 0: not known.
struct PromptPlaces {
  // Every chat with the same system messages and tools begins with these tokens.
  uint32_t system_tokens = 0;
  // The next prompt may spell an answer differently from its header on: many templates drop the
  // thoughts of all answers before the user's last message.
  uint32_t turn_tokens = 0;    // The header of the first answer to the user's last message begins.
  uint32_t header_tokens = 0;  // The header of the answer begins.
};

// The places that a cache makes use of. Finding them takes time.
enum class WantedPlaces : uint8_t { kNone, kSystem, kAll };

}  // namespace kvasir

#endif  // KVASIR_KV_PROMPT_PLACES_H_
