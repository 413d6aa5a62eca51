// Removes what changes from request to request without meaning. KV is reused only up to the first
// token that differs, so one such line at the beginning of a prompt costs all of it.
// Thread: pure functions.
#ifndef KVASIR_API_PROTOCOLS_STEADY_PROMPT_H_
#define KVASIR_API_PROTOCOLS_STEADY_PROMPT_H_

#include <string_view>

namespace kvasir {

struct ChatPromptInput;

// `text` without a first line such as "x-anthropic-billing-header: cc_version=2.1; cch=1f0aa;".
std::string_view WithoutBillingHeader(std::string_view text);

// Drops that line from the instructions at the beginning. With `sort_tools`, orders tools by name.
void SteadyPrompt(bool sort_tools, ChatPromptInput* prompt);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_STEADY_PROMPT_H_
