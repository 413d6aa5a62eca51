#include "api/protocols/decisions/transcript.h"

#include <fmt/format.h>

#include <memory>
#include <string>
#include <string_view>

#include "api/protocols/openai/chat_messages.h"
#include "api/protocols/request_fields.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// The members that a chat shows, and those that only serve the protocol. Most templates ignore the
// name of a speaker.
std::string MembersOfRole(std::string_view role) {
  std::string members = " role content images is_error cache_control ";
  if (role == "tool" || role == "function") members += "name tool_call_id ";
  if (role == "assistant") {
    members +=
        "tool_calls function_call refusal audio annotations provider_specific_fields reasoning "
        "reasoning_content reasoning_details reasoning_text thinking thinking_blocks ";
  }
  return members;
}

void AddFurtherMembers(const std::string& path, const jinja::Value& object, std::string_view known,
                       jinja::DictObject& further) {
  for (const auto& [key, value] : object.dict().entries) {
    const bool is_known = known.find(fmt::format(" {} ", key.view())) != std::string_view::npos;
    if (is_known || value.is(jinja::Kind::kNone)) continue;
    further.Set(UntrustedString(fmt::format("{}.{}", path, key.view())), value);
  }
}

}  // namespace

std::optional<jinja::Value> RestOfTranscript(const jinja::ValueList& items) {
  ChatPromptInput trial;
  const jinja::Value messages = jinja::Value::Sequence(items);
  if (messages.is(jinja::Kind::kNone) || NormalizeMessages(messages, false, &trial).has_value())
    return std::nullopt;
  const auto further = std::make_shared<jinja::DictObject>();
  bool has_media = false;
  for (size_t i = 0; i < items.size(); ++i) {
    const jinja::Value& message = items[i];
    if (FindMember(message, "content") == nullptr && FindMember(message, "tool_calls") == nullptr)
      return std::nullopt;
    const std::string path = fmt::format("messages[{}]", i);
    AddFurtherMembers(path, message, MembersOfRole(StringMember(message, "role")), *further);
    has_media |= !ArrayMember(message, "images").empty();
    const auto parts = ArrayMember(message, "content");
    for (size_t j = 0; j < parts.size(); ++j) {
      if (StringMember(parts[j], "type").ends_with("text")) {
        AddFurtherMembers(fmt::format("{}.content[{}]", path, j), parts[j],
                          " type text annotations cache_control ", *further);
      } else {
        has_media = true;
      }
    }
    const auto calls = ArrayMember(message, "tool_calls");
    for (size_t j = 0; j < calls.size(); ++j) {
      AddFurtherMembers(fmt::format("{}.tool_calls[{}]", path, j), calls[j],
                        " type id index function custom extra_content ", *further);
    }
  }
  if (further->entries.empty()) return jinja::Value::None();
  const jinja::Value rest = jinja::Value::Dict(further);  // It is none beyond the size of a value.
  if (!has_media || rest.is(jinja::Kind::kNone)) return std::nullopt;
  return rest;
}

}  // namespace kvasir
