// SequenceOptions: how an answer is generated, and when it ends. Values.
#ifndef KVASIR_REQUEST_SEQUENCE_OPTIONS_H_
#define KVASIR_REQUEST_SEQUENCE_OPTIONS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "request/sampling_options.h"
#include "text/chat/thought_tracker.h"
#include "text/grammar/grammar.h"

namespace kvasir {

class Tokenizer;

enum class FinishReason : uint8_t {
  kNone,       // Still running.
  kStop,       // A token that ends generation, or a stop string.
  kLength,     // max_new_tokens or min_indent, or the context is full.
  kCancelled,  // Before it was complete.
};
std::string_view NameOf(FinishReason reason);  // "stop", "length", "cancelled"; "" while running.

struct SequenceOptions {
  SamplingOptions sampling;
  uint32_t max_new_tokens = UINT32_MAX;  // The context ends a sequence too.
  std::vector<std::string> stops;
  // They end the answer too, and are not in its text. Each is below the size of the vocabulary.
  std::vector<TokenId> stop_tokens;
  bool ignore_eos = false;  // The model's own end tokens are tokens like any other.
  // Before so many are generated, end tokens and stop tokens are never chosen. Stop strings still end
  // the sequence.
  uint32_t min_new_tokens = 0;
  uint32_t min_indent = 0;  // The answer ends before a line that is indented less.
  // Constrains the answer; nullptr allows any text. The answer ends when it is complete; if it is
  // cut before that, its finish reason is kLength.
  Grammar::Shared grammar;
  // Control tokens that appear in the text, also to the grammar; the others do not.
  std::vector<TokenId> shown_control_tokens;
  // Set if the answer may have thoughts. Stop strings do not apply to them, except for their closing
  // marker itself. The tokens that it dictates are chosen whatever the logits are.
  std::optional<ThoughtTracker> thoughts;
  // An adapter's, with its own end tokens, in place of the model's. It must outlive the engine.
  const Tokenizer* tokenizer = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_REQUEST_SEQUENCE_OPTIONS_H_
