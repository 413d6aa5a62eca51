// Tools and calls as the values that Ollama gives a Go template.
//
// They have Ollama's fields in Ollama's order, because templates print them whole. A keyword of a
// schema that has no field there, such as "default", is left out.
// Thread: pure functions. Cost: linear, and charged to the runtime.
#ifndef KVASIR_TEXT_CHAT_GO_VALUES_H_
#define KVASIR_TEXT_CHAT_GO_VALUES_H_

#include <span>
#include <string_view>

#include "base/status.h"
#include "text/go_template/value.h"
#include "text/jinja/value.h"

namespace kvasir {

// The member `name` of `object` if it is a string, otherwise "". The text is shared, not copied.
go::Value GoStringOf(const jinja::Value& object, std::string_view name);

// `tools` is a list, or none.
StatusOr<go::Value> GoToolsOf(jinja::Runtime& runtime, const jinja::Value& tools);
// The items of "tool_calls".
StatusOr<go::Value> GoCallsOf(jinja::Runtime& runtime, std::span<const jinja::Value> calls);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_GO_VALUES_H_
