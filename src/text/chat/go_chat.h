// Renders a chat with a Go template, which gets the variables that Ollama gives it.
//
// Neighbouring messages of one role become one, except for the results of tools. A template that
// mentions .Messages runs once. Any other runs once for each turn, with .System, .Prompt and
// .Response; the last turn ends at its response. docs/dev/TOKENIZERS.md lists the differences.
//
// Thread: pure functions.
// Source: Ollama's documentation, "Template", and the prompts of Ollama 0.24 (tests/ollama).
#ifndef KVASIR_TEXT_CHAT_GO_CHAT_H_
#define KVASIR_TEXT_CHAT_GO_CHAT_H_

#include <cstddef>
#include <optional>
#include <string_view>

#include "base/status.h"
#include "text/go_template/parser.h"
#include "text/jinja/runtime.h"
#include "text/traced_text.h"

namespace kvasir {

// Ollama's template for a model that has none.
inline constexpr std::string_view kPlainGoTemplate = "{{ .Prompt }}";

// Messages that have this member are shown before all others.
inline constexpr std::string_view kShownFirst = "kvasir_first";

// `limits`, lowered for a template in a request, whose other texts have `input_bytes`.
jinja::Limits LimitsOfClients(size_t input_bytes, jinja::Limits limits = {});

struct GoChatInput {
  jinja::Value messages;  // As in ChatInput. Arguments of calls must be objects.
  jinja::Value tools = jinja::Value::None();
  std::optional<bool> thinks = {};
  std::string_view think_level = "medium";
  std::string_view image_marker = {};  // The model's, for the parts of the type "image".
};

// The result is valid UTF-8. Errors are those of go::Execute.
StatusOr<TracedText> RenderGoChat(const go::Template& parsed, jinja::Runtime& runtime,
                                  const GoChatInput& chat);

// The prompt that asks for the text between `prefix` and `suffix`, which are untrusted.
StatusOr<TracedText> RenderGoInfill(const go::Template& parsed, jinja::Runtime& runtime,
                                    std::string_view prefix, std::string_view suffix);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_GO_CHAT_H_
