#include "api/protocols/steady_prompt.h"

#include <algorithm>
#include <utility>

#include "api/protocols/chat_request.h"
#include "text/chat/members.h"

namespace kvasir {

std::string_view WithoutBillingHeader(std::string_view text) {
  constexpr std::string_view kName = "x-anthropic-billing-header:";
  const auto skip = [](std::string_view rest, std::string_view bytes) {
    return rest.substr(std::min(rest.find_first_not_of(bytes), rest.size()));
  };
  std::string_view rest = skip(text, " \t\r\n");
  if (!rest.starts_with(kName)) return text;
  rest.remove_prefix(kName.size());
  // Proxies may join the next text without a line break. It begins where "name=value;" ends.
  do {
    const size_t end = std::min(rest.find_first_of(";\n"), rest.size());
    rest = skip(rest.substr(end), "; ");
  } while (skip(rest, "abcdefghijklmnopqrstuvwxyz0123456789_-").starts_with('='));
  return skip(rest, "\r\n");
}

void SteadyPrompt(bool sort_tools, ChatPromptInput* prompt) {
  using jinja::Value;
  ChatInput& chat = prompt->chat;
  if (sort_tools && chat.tools.is(jinja::Kind::kSequence)) {
    jinja::ValueList tools = chat.tools.items();
    std::ranges::stable_sort(tools, {}, [](const Value& tool) {
      const Value* const function = FindMember(tool, "function");
      return function == nullptr ? "" : StringMember(*function, "name");
    });
    chat.tools = Value::Sequence(std::move(tools));
  }
  if (!chat.messages.is(jinja::Kind::kSequence)) return;
  jinja::ValueList messages;
  bool leading = true;
  for (const Value& message : chat.messages.items()) {
    const std::string_view role = StringMember(message, "role");
    leading = leading && (role == "system" || role == "developer");
    const std::string_view text = StringMember(message, "content");
    const std::string_view rest = leading ? WithoutBillingHeader(text) : text;
    if (rest.size() == text.size()) {
      messages.push_back(message);
      continue;
    }
    prompt->adjustments.made.set(Adjustments::kBillingHeader);
    if (!rest.empty() || &message == &chat.messages.items().back()) {
      messages.push_back(message.With("content", UntrustedString(rest)));
    }
  }
  chat.messages = Value::Sequence(std::move(messages));
}

}  // namespace kvasir
