// ChatOutline: a fingerprint of a chat request, by which a later request can be compared with it.
//
// It has hashes of the tools, the messages, their sentences and the prompt's tokens. The only texts
// in it are the names of tools and the roles. An immutable value.
#ifndef KVASIR_API_CHAT_OUTLINE_H_
#define KVASIR_API_CHAT_OUTLINE_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "protocol/reuse_loss.h"
#include "request/prompt.h"
#include "text/chat/chat_template.h"

namespace kvasir {

class ChatOutline {
 public:
  // `prompt` is what the template has made of `chat`. That has a time only if the template may print it.
  // O(size of the request).
  ChatOutline(const ChatInput& chat, const Prompt& prompt);

  // Whether this chat is `earlier` with further messages, or the same again.
  bool Continues(const ChatOutline& earlier) const;
  // With how many equal tokens both prompts begin, rounded down.
  uint32_t SameTokens(const ChatOutline& earlier) const;
  // About how many tokens of this prompt stand for text that `earlier` has too, in any place.
  uint32_t SimilarTokens(const ChatOutline& earlier) const;
  ChatComparison CompareWith(const ChatOutline& earlier) const;

  size_t bytes() const;  // About how much memory it takes.

 private:
  struct Sentence {
    uint32_t hash;
    uint32_t bytes;
  };
  struct Part {  // A tool or a message.
    std::string name;
    uint64_t hash = 0;
    size_t bytes = 0;
    std::vector<Sentence> sentences;
  };

  static void Digest(const jinja::Value& value, Part* part);
  // The bytes of `part` that this chat has too.
  size_t BytesFound(const Part& part) const;
  std::optional<ChatDifference> ToolDifference(const ChatOutline& earlier) const;
  std::optional<ChatDifference> MessageDifference(const ChatOutline& earlier) const;

  uint64_t variables_hash_ = 0;
  int day_ = 0;
  std::vector<Part> tools_;
  std::vector<Part> messages_;
  size_t text_bytes_ = 0;         // The sum of all parts.
  std::vector<uint32_t> hashes_;  // Those of all parts and sentences, sorted.
  uint32_t token_count_ = 0;
  std::vector<uint32_t> token_hashes_;  // One for each run of kRunTokens.
};

}  // namespace kvasir

#endif  // KVASIR_API_CHAT_OUTLINE_H_
