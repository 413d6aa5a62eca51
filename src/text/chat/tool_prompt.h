// Tools, calls and results as plain text, for chat templates that do not show them.
//
// Many templates know nothing of tools. A model with such a template would never see the functions
// of a request, nor its own calls in the conversation. So history_fit.h writes these texts into the
// messages: the functions into the system message, calls and their results where they stand.
//
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_TOOL_PROMPT_H_
#define KVASIR_TEXT_CHAT_TOOL_PROMPT_H_

#include <string>
#include <string_view>

#include "base/status.h"
#include "text/jinja/value.h"

namespace kvasir {

// `value` as JSON; a string as it is.
StatusOr<std::string> ShownJson(const jinja::Value& value);

// The functions of the list `tools`, and how to call them.
StatusOr<std::string> ToolsAsText(const jinja::Value& tools);
// An item of "tool_calls". Empty if it names no function.
StatusOr<std::string> CallAsJson(const jinja::Value& call);
// The same between the markers that ToolsAsText asks for.
StatusOr<std::string> CallAsText(const jinja::Value& call);
std::string ResultAsText(std::string_view result);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_TOOL_PROMPT_H_
