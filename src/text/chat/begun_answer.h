// Prompt and grammar for a conversation whose last message is an answer that the model continues.
//
// Templates trim, split and tidy the messages of the assistant, or drop their thoughts. So the
// template only writes what precedes the begun answer, which is then appended as it is.
//
// The message's thoughts are in "reasoning_content", or between the model's markers at the beginning
// of "content". They stay open unless text or a closing marker follows them. These markers are the
// only control tokens that the message can bring into the prompt.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_BEGUN_ANSWER_H_
#define KVASIR_TEXT_CHAT_BEGUN_ANSWER_H_

#include <cstddef>
#include <string_view>

#include "base/status.h"
#include "text/chat/call_grammar.h"
#include "text/chat/chat_template.h"

namespace kvasir {

struct BegunPrompt {
  TracedText text;
  size_t begun_bytes = 0;  // So many of its last bytes are the answer, as the model would write it.
};

// Fails as ChatTemplate::Render does. REQUIRES: the last message is the assistant's.
StatusOr<BegunPrompt> RenderBegun(const ChatTemplate& chat_template, const ChatInput& input,
                                  RenderFallbacks* fallbacks = nullptr);

struct BegunGrammar {
  Grammar::Shared grammar;  // nullptr: no allowed answer begins like this.
  bool exact = false;       // Otherwise the answer breaks its schema already, and only stays JSON.
};

// The continuations of `begun` with which the whole answer keeps to `options`.
BegunGrammar GrammarAfter(std::string_view begun, CallGrammarOptions options, GrammarCache* cache);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_BEGUN_ANSWER_H_
