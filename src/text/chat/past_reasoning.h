// PastReasoning: how to keep the reasoning of earlier turns in the prompts of one chat template.
//
// Most templates drop it when the user writes again, which invalidates the KV of the whole last turn.
// Three means are tried in this order, each judged by rendering small conversations:
//  1. Set the template's own switch.
//  2. Pin the variable in which the template notes where the current turn begins. It then writes all
//     turns as it writes the current one.
//  3. Insert the reasoning before the message's content, between the model's markers.
// Thread: values and pure functions.
#ifndef KVASIR_TEXT_CHAT_PAST_REASONING_H_
#define KVASIR_TEXT_CHAT_PAST_REASONING_H_

#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "text/chat/answer_format.h"
#include "text/jinja/value.h"
#include "text/traced_text.h"

namespace kvasir {

struct ChatInput;
namespace jinja {
struct Template;
}

struct PastReasoning {
  std::shared_ptr<const jinja::Template> pinned;  // Null: the template itself is rendered.
  bool keeps_words = false;  // `pinned` also shows the words beside the calls of earlier turns.
  bool inserts_before_calls = false;
  bool inserts_before_answers = false;
};

// Renders a chat with a candidate. The result is empty if the template refuses it.
using ReasoningTrial = std::function<std::string(const PastReasoning&, const ChatInput&)>;
PastReasoning FindPastReasoning(std::string_view source, const AnswerFormat& format,
                                const ReasoningTrial& render);

// Whether a switch among these template variables asks to preserve reasoning; nullopt without one.
std::optional<bool> ReadReasoningSwitch(const jinja::Value& variables);
void AddReasoningSwitches(bool preserves,
                          std::vector<std::pair<std::string_view, jinja::Value>>* variables);

// Moves the reasoning that must be inserted from `member` of each message to `taken`, and begins the
// content with a placeholder. That is trusted text, so no message can forge one.
// None: the messages have become too large for a value.
jinja::Value TakeReasoning(const PastReasoning& how, const AnswerFormat& format,
                           std::string_view member, const jinja::Value& messages,
                           std::vector<std::string>* taken);
// Replaces these placeholders in the rendered messages.
TracedText InsertReasoning(const AnswerFormat& format, const TracedText& prompt,
                           std::span<const std::string> taken);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_PAST_REASONING_H_
