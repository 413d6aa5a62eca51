#include "api/prompt/system_prompt.h"

#include <algorithm>
#include <string_view>
#include <utility>
#include <vector>

#include "api/protocols/request_fields.h"

namespace kvasir {

uint32_t SystemPromptTokens(const ServedModel& model, const ChatPromptInput& input,
                            const std::tm& now, std::span<const TokenId> prompt,
                            const StopCheck& stop) {
  using jinja::Value;
  jinja::ValueList messages;
  for (const Value& message : input.chat.messages.items()) {
    const std::string_view role = FindMember(message, "role")->view();
    if (role != "system" && role != "developer") break;
    messages.push_back(message);
  }
  if (messages.empty() && input.chat.tools.is(jinja::Kind::kNone)) return 0;
  // Hardly any real question begins like this one, and no template trims it away.
  messages.push_back(Value::Dict({{"role", Value::String("user", /*trusted=*/false)},
                                  {"content", Value::String("~", /*trusted=*/false)}}));
  ChatPromptInput other = input;
  other.chat.messages = Value::Sequence(std::move(messages));
  other.chat.stop = stop;
  other.continue_final_message = false;
  TracedText text;
  if (RenderPrompt(model, other, now, &text).has_value()) return 0;
  const StatusOr<std::vector<TokenId>> tokens =
      model.text->tokenizer().EncodePrompt(text, /*add_bos=*/true, stop);
  if (!tokens.ok()) return 0;
  const auto end = std::mismatch(prompt.begin(), prompt.end(), tokens->begin(), tokens->end());
  return static_cast<uint32_t>(end.first - prompt.begin());
}

}  // namespace kvasir
