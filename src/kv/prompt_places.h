// PromptPlaces: where later prompts are likely to leave this one. The cache keeps windows and states
// there (window_ends.h, checkpoints.h). A value.
#ifndef KVASIR_KV_PROMPT_PLACES_H_
#define KVASIR_KV_PROMPT_PLACES_H_

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>

namespace kvasir {

// Each is a number of tokens from the prompt's beginning; 0: not known.
struct PromptPlaces {
  static constexpr size_t kMaxMarks = 8;

  // Every chat with the same system messages and tools begins with these tokens.
  uint32_t system_tokens = 0;
  // The user's last message begins. An edit of it, or another question, has all tokens before.
  uint32_t question_tokens = 0;
  // The next prompt may spell an answer differently from its header on: many templates drop the
  // thoughts of all answers before the user's last message.
  uint32_t turn_tokens = 0;    // The header of the first answer to the user's last message begins.
  uint32_t header_tokens = 0;  // The header of the answer begins.
  // A long text in the user's last message probably ends, and a question about it begins.
  uint32_t document_tokens = 0;
  // Further places, in no order, such as the ends of the parts that a client has marked.
  std::array<uint32_t, kMaxMarks> marks{};
  // False if no prompt will continue this one, as with a text to embed.
  bool continued = true;
  // True for a document to embed or rank. Its own blocks are evicted first, and never stored.
  bool transient = false;
  // True for a row of a batch job. It shares prefixes, but keeps no state for a next turn.
  bool one_off = false;

  // Whether a fork after `tokens` lies in the user's last message. Elsewhere, it is mostly the chat's
  // own last answer that differs.
  bool InQuestion(uint32_t tokens) const {
    return tokens > question_tokens && (turn_tokens == 0 || tokens < turn_tokens);
  }

  // Keeps the kMaxMarks that lie deepest.
  void AddMark(uint32_t tokens) {
    if (std::find(marks.begin(), marks.end(), tokens) != marks.end()) return;
    uint32_t& first = *std::min_element(marks.begin(), marks.end());
    first = std::max(first, tokens);
  }
};

// Whether a cache makes use of places. Finding them takes time.
enum class WantedPlaces : uint8_t { kNone, kAll };

}  // namespace kvasir

#endif  // KVASIR_KV_PROMPT_PLACES_H_
