// ChatCuts: the places at which truncation may cut a chat, found from estimated lengths alone.
//
// A cut is the index of the first message that stays. A cut within a turn also keeps that turn's
// question. No cut separates a tool call from its results.
// Thread: an immutable value. Cost: about linear in the number of messages.
#ifndef KVASIR_ENGINE_PROMPTS_CHAT_CUTS_H_
#define KVASIR_ENGINE_PROMPTS_CHAT_CUTS_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "text/jinja/value.h"

namespace kvasir {

class ChatCuts {
 public:
  // Tokens of history, that is, without tools and leading instructions.
  struct Sizes {
    int64_t step_tokens = 0;  // A cut drops at least so many, unless that would pass an anchor.
    int64_t full_tokens = 0;  // A request with more needs a new cut.
    int64_t max_tokens = 0;   // An anchor counts if it keeps at most so many.
  };

  // `first` is the first message after the leading instructions, and so the cut that drops nothing.
  // `lengths` has the tokens of each message. REQUIRES: first < messages.size() == lengths.size().
  ChatCuts(std::span<const jinja::Value> messages, size_t first, std::span<const int64_t> lengths);

  // The tokens that `cut` keeps of the request that has the messages before `end`.
  int64_t KeptTokens(size_t cut, size_t end) const;

  // The cuts that keep what this request most likely refers to, in ascending order: its previous
  // turn, its own turn, and its last two rounds of tool calls. The last one is the deepest cut of all.
  // Truncation never goes beyond the first anchor that fits.
  std::vector<size_t> Anchors(size_t end) const;

  // The cuts that the chat makes as it grows, in ascending order. It replays the earlier requests,
  // so further messages do not move a cut that was needed.
  std::vector<size_t> Replay(const Sizes& sizes) const;

 private:
  struct Place {  // Before a message, or after the last one.
    int64_t tokens_before = 0;
    int64_t answers_before = 0;
    size_t question = 0;        // It begins the turn of the message.
    size_t first_question = 0;  // A client may send a document and a question as two messages.
  };

  size_t message_count() const { return places_.size() - 1; }
  int64_t TokensBetween(size_t begin, size_t end) const;
  size_t AllowedCutUpTo(size_t index) const;
  size_t FittingAnchor(size_t end, int64_t max_tokens) const;
  size_t StepFrom(size_t cut, int64_t step_tokens) const;

  std::vector<Place> places_;
  std::vector<size_t> allowed_cuts_;  // Ascending, from the one that drops nothing.
  std::vector<size_t> request_ends_;  // Before each answer, and after the last message.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PROMPTS_CHAT_CUTS_H_
