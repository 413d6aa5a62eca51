#include "api/protocols/openai/chat_messages.h"

#include <algorithm>
#include <string>

#include "api/protocols/shared_fields.h"
#include "api/request_fields.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr std::string_view kRoles[] = {"system", "developer", "user", "assistant", "tool"};

bool IsString(const Value* value) { return value != nullptr && value->is(Kind::kString); }

// An error when `object` has a member `name` that is not a string.
std::optional<ApiError> CheckOptionalString(const std::string& path, const Value& object,
                                            const char* name) {
  const Value* const member = FindMember(object, name);
  if (member == nullptr || IsString(member)) return std::nullopt;
  return BadField(fmt::format("{}.{}", path, name), "{}.{} must be a string", path, name);
}

// The text of an array of parts.
std::optional<ApiError> JoinParts(const std::string& path, const Value& parts, std::string* out) {
  for (size_t i = 0; i < parts.items().size(); ++i) {
    const Value& part = parts.items()[i];
    const std::string at = fmt::format("{}[{}]", path, i);
    const Value* const type = FindMember(part, "type");
    if (!IsString(type)) {
      return BadField(at, "{} must be an object such as {{\"type\": \"text\", \"text\": ...}}", at);
    }
    if (type->view() != "text" && type->view() != "refusal") {
      return BadField(at + ".type", "{}.type is '{}'; this model reads only parts of type 'text'",
                      at, type->view());
    }
    const Value* const text = FindMember(part, type->view());
    if (!IsString(text))
      return WrongMember(fmt::format("{}.{}", at, type->view()), text, "a string");
    if (i > 0) out->push_back('\n');
    out->append(text->view());
  }
  return std::nullopt;
}

std::optional<ApiError> NormalizeContent(const std::string& path, bool may_be_null,
                                         const Value& message, Value* out) {
  const std::string at = path + ".content";
  const Value* const content = FindMember(message, "content");
  std::string text;
  if (content == nullptr) {
    if (!may_be_null) return WrongMember(at, content, "a string");
  } else if (content->is(Kind::kString)) {
    *out = *content;
    return std::nullopt;
  } else if (!content->is_sequence(SequenceType::kList)) {
    return BadField(at, "{} must be a string or an array of parts", at);
  } else if (std::optional<ApiError> error = JoinParts(at, *content, &text)) {
    return error;
  }
  *out = Value::String(text, false);
  return std::nullopt;
}

std::optional<ApiError> CheckToolCall(const std::string& path, const Value& call) {
  if (std::optional<ApiError> error = CheckOptionalString(path, call, "id")) return error;
  const Value* const type = FindMember(call, "type");
  if (type != nullptr && (!IsString(type) || type->view() != "function")) {
    return BadField(path + ".type", "{}.type must be \"function\"", path);
  }
  const std::string at = path + ".function";
  const Value* const function = FindMember(call, "function");
  if (function == nullptr || !function->is(Kind::kDict)) {
    return BadField(at, "{} must be an object with name and arguments", at);
  }
  if (!IsString(FindMember(*function, "name"))) {
    return BadField(at + ".name", "{}.name must be a string", at);
  }
  const Value* const arguments = FindMember(*function, "arguments");
  if (arguments == nullptr || arguments->is(Kind::kDict)) return std::nullopt;
  if (!IsString(arguments)) {
    return BadField(at + ".arguments", "{}.arguments must be a string of JSON, or an object", at);
  }
  return CheckArgumentText(at + ".arguments", arguments->view());
}

std::optional<ApiError> CheckToolCalls(const std::string& path, bool by_assistant,
                                       const Value& calls) {
  if (!calls.is_sequence(SequenceType::kList)) return BadField(path, "{} must be an array", path);
  if (!calls.items().empty() && !by_assistant) {
    return BadField(path, "{}: only a message of the assistant has tool calls", path);
  }
  for (size_t i = 0; i < calls.items().size(); ++i) {
    std::optional<ApiError> error = CheckToolCall(fmt::format("{}[{}]", path, i), calls.items()[i]);
    if (error.has_value()) return error;
  }
  return std::nullopt;
}

std::optional<ApiError> NormalizeMessage(const std::string& path, bool developer_is_system,
                                         const Value& message, Value* out) {
  if (!message.is(Kind::kDict)) return BadField(path, "{} must be an object", path);
  const Value* const role = FindMember(message, "role");
  if (!IsString(role)) return WrongMember(path + ".role", role, "a string");
  if (std::find(std::begin(kRoles), std::end(kRoles), role->view()) == std::end(kRoles)) {
    return BadField(path + ".role",
                    "{}.role is '{}', must be system, developer, user, assistant or tool", path,
                    role->view());
  }
  if (FindMember(message, "function_call") != nullptr) {
    return UnsupportedField(path + ".function_call", "this older form of 'tool_calls'");
  }
  for (const char* name : {"name", "tool_call_id"}) {
    if (std::optional<ApiError> error = CheckOptionalString(path, message, name)) return error;
  }
  const bool by_assistant = role->view() == "assistant";
  Value content;
  std::optional<ApiError> error = NormalizeContent(path, by_assistant, message, &content);
  const Value* const calls = FindMember(message, "tool_calls");
  if (!error.has_value() && calls != nullptr) {
    error = CheckToolCalls(path + ".tool_calls", by_assistant, *calls);
  }
  if (error.has_value()) return error;

  auto normalized = std::make_shared<jinja::DictObject>();
  for (const auto& [key, value] : message.dict().entries) {
    // Templates ask whether there is a "tool_calls".
    if (key.view() != "tool_calls" || calls != nullptr) normalized->Set(key, value);
  }
  if (role->view() == "developer" && developer_is_system) {
    normalized->Set(Value::String("role", false), Value::String("system", false));
  }
  normalized->Set(Value::String("content", false), std::move(content));
  *out = Value::Dict(std::move(normalized));
  return std::nullopt;
}

std::optional<ApiError> CheckTool(const std::string& path, const Value& tool) {
  if (!tool.is(Kind::kDict)) {
    return BadField(path,
                    "{} must be an object such as {{\"type\": \"function\", \"function\": "
                    "{{\"name\": ...}}}}",
                    path);
  }
  const Value* const type = FindMember(tool, "type");
  if (!IsString(type)) return WrongMember(path + ".type", type, "\"function\"");
  if (type->view() != "function") {
    return UnsupportedField(path + ".type", fmt::format("a tool of the type '{}'", type->view()));
  }
  const std::string at = path + ".function";
  const Value* const function = FindMember(tool, "function");
  if (function == nullptr || !function->is(Kind::kDict)) {
    return WrongMember(at, function, "an object with a name");
  }
  const Value* const name = FindMember(*function, "name");
  if (!IsString(name) || name->view().empty()) {
    return WrongMember(at + ".name", name, "a string that is not empty");
  }
  return CheckFunction(at, *function, "parameters");
}

}  // namespace

std::optional<ApiError> NormalizeMessages(const Value& messages, bool developer_is_system,
                                          Value* out) {
  if (messages.items().empty()) {
    return BadField("messages", "'messages' must be an array of at least one message");
  }
  jinja::ValueList normalized(messages.items().size());
  for (size_t i = 0; i < normalized.size(); ++i) {
    std::optional<ApiError> error = NormalizeMessage(
        fmt::format("messages[{}]", i), developer_is_system, messages.items()[i], &normalized[i]);
    if (error.has_value()) return error;
  }
  *out = Value::Sequence(std::move(normalized));
  return std::nullopt;
}

std::optional<ApiError> CheckTools(const Value& tools) {
  for (size_t i = 0; i < tools.items().size(); ++i) {
    std::optional<ApiError> error = CheckTool(fmt::format("tools[{}]", i), tools.items()[i]);
    if (error.has_value()) return error;
  }
  return std::nullopt;
}

}  // namespace kvasir
