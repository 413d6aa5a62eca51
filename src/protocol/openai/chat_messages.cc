#include "protocol/openai/chat_messages.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <memory>
#include <string>
#include <vector>

#include "protocol/content_parts.h"
#include "protocol/request_fields.h"
#include "protocol/shared_fields.h"
#include "text/chat/content_form.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr std::string_view kRoles[] = {"system",    "developer", "user",
                                       "assistant", "tool",      "function"};
// The members in which servers and proxies return thoughts. The first one with text counts.
constexpr std::string_view kThoughtMembers[] = {"reasoning_content", "reasoning",
                                                "reasoning_text",    "thinking",
                                                "reasoning_details", "thinking_blocks"};

bool IsString(const Value* value) { return value != nullptr && value->is(Kind::kString); }

// An error when `object` has a member `name` that is not a string.
std::optional<ApiError> CheckOptionalString(const std::string& path, const Value& object,
                                            const char* name) {
  const Value* const member = FindMember(object, name);
  if (member == nullptr || IsString(member)) return std::nullopt;
  return BadField(fmt::format("{}.{}", path, name), "{}.{} must be a string", path, name);
}

// Thoughts are a string, or are nested in blocks whose form differs from server to server.
void AppendThoughts(const Value& value, std::string* out) {
  if (value.is(Kind::kString)) {
    out->append(value.view());
  } else if (value.is(Kind::kSequence)) {
    for (const Value& block : value.items()) AppendThoughts(block, out);
  }
  for (const char* name : {"text", "thinking", "reasoning", "summary"}) {
    if (const Value* const member = FindMember(value, name)) return AppendThoughts(*member, out);
  }
}

std::optional<ApiError> ReadWords(const std::string& path, const Value& message,
                                  ChatPromptInput* prompt, std::string* words,
                                  std::string* thoughts) {
  const std::string at = path + ".content";
  const Value* const content = FindMember(message, "content");
  const std::string_view role = StringMember(message, "role");
  // Clients in Go leave out the content of an empty result.
  if (content == nullptr && role != "assistant" && role != "tool" && role != "function") {
    return WrongMember(at, content, "a string");
  }
  std::vector<std::string> texts;
  for (const Value& image : ArrayMember(message, "images")) {  // As Ollama's clients send them.
    const Value part = Value::Dict({{"type", UntrustedString("image")}, {"image", image}});
    if (auto error =
            ReadPart(fmt::format("{}.images[{}]", path, texts.size()), part, prompt, &texts))
      return error;
  }
  const std::span<const Value> parts = ArrayMember(message, "content");
  if (parts.empty()) {
    if (auto error = ReadContent(at, content, prompt, &texts)) return error;
  }
  for (size_t i = 0; i < parts.size(); ++i) {
    const std::string_view type = StringMember(parts[i], "type");
    if (type == "thinking" || type == "reasoning" || type == "redacted_thinking") {
      AppendThoughts(parts[i], thoughts);
    } else if (auto error = ReadPart(fmt::format("{}[{}]", at, i), parts[i], prompt, &texts)) {
      return error;
    }
  }
  *words = fmt::format("{}", fmt::join(texts, "\n"));
  if (const std::string_view refusal = StringMember(message, "refusal");
      !words->ends_with(refusal)) {
    words->append(words->empty() ? "" : "\n").append(refusal);
  }
  if (words->empty() && FindMember(message, "audio") != nullptr) {
    *words = UnreadableNote(path + ".audio", "A recording", prompt);
  }
  const Value* const is_error = FindMember(message, "is_error");
  if (is_error != nullptr && IsTruthy(*is_error)) words->insert(0, kFailedCallPrefix);
  for (const std::string_view name : kThoughtMembers) {
    const Value* const member = FindMember(message, name);
    if (member != nullptr && thoughts->empty()) AppendThoughts(*member, thoughts);
  }
  return std::nullopt;
}

// A call of a custom tool as a call of the function that the model sees. Other calls stay.
Value AsFunctionCall(const Value& call) {
  const Value* const custom = FindMember(call, "custom");
  if (custom == nullptr || StringMember(*custom, "name").empty()) return call;
  const Value function =
      Value::Dict({{"name", *FindMember(*custom, "name")},
                   {"arguments", ArgumentsOfInput(StringMember(*custom, "input"))}});
  return Value::Dict({{"id", UntrustedString(StringMember(call, "id"))},
                      {"type", UntrustedString("function")},
                      {"function", function}});
}

std::optional<ApiError> CheckToolCall(const std::string& path, const Value& call) {
  if (std::optional<ApiError> error = CheckOptionalString(path, call, "id")) return error;
  const Value* const type = FindMember(call, "type");
  if (type != nullptr && (!IsString(type) || type->view() != "function")) {
    return BadField(path + ".type",
                    "{}.type must be \"function\", or \"custom\" with a named \"custom\"", path);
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

// Takes "tool_calls" and the older "function_call", in which some proxies repeat the first call.
std::optional<ApiError> ReadPastCalls(const std::string& path, const Value& message,
                                      jinja::ValueList* out) {
  const std::string at = path + ".tool_calls";
  const Value* const calls = FindMember(message, "tool_calls");
  if (calls != nullptr && !calls->is_sequence(SequenceType::kList)) {
    return BadField(at, "{} must be an array", at);
  }
  for (const Value& call : ArrayMember(message, "tool_calls")) out->push_back(AsFunctionCall(call));
  const Value* const older = FindMember(message, "function_call");
  const auto repeats = [&](const Value& call) {
    const Value* const function = FindMember(call, "function");
    return function != nullptr && StringMember(*function, "name") == StringMember(*older, "name");
  };
  if (older != nullptr && (out->empty() || (!StringMember(*older, "name").empty() &&
                                            std::ranges::none_of(*out, repeats)))) {
    if (StringMember(*older, "name").empty()) {
      return BadField(path + ".function_call", "{}.function_call must have a name", path);
    }
    out->push_back(Value::Dict({{"type", UntrustedString("function")}, {"function", *older}}));
  }
  if (!out->empty() && StringMember(message, "role") != "assistant") {
    return BadField(at, "{}: only a message of the assistant has tool calls", at);
  }
  for (size_t i = 0; i < out->size(); ++i) {
    if (auto error = CheckToolCall(fmt::format("{}[{}]", at, i), (*out)[i])) return error;
  }
  return std::nullopt;
}

std::optional<ApiError> NormalizeMessage(const std::string& path, bool developer_is_system,
                                         const Value& message, Value* out,
                                         ChatPromptInput* prompt) {
  if (!message.is(Kind::kDict)) return BadField(path, "{} must be an object", path);
  const Value* const role = FindMember(message, "role");
  if (!IsString(role)) return WrongMember(path + ".role", role, "a string");
  const bool may_be_other = prompt->other_roles && !role->view().empty();
  if (!may_be_other && std::ranges::count(kRoles, role->view()) == 0) {
    return BadField(path + ".role",
                    "{}.role is '{}', must be system, developer, user, assistant or tool", path,
                    role->view());
  }
  for (const char* name : {"name", "tool_call_id"}) {
    if (std::optional<ApiError> error = CheckOptionalString(path, message, name)) return error;
  }
  prompt->question.BeginMessage(message);
  std::string words;
  std::string thoughts;
  jinja::ValueList calls;
  std::optional<ApiError> error = ReadWords(path, message, prompt, &words, &thoughts);
  if (!error.has_value()) error = ReadPastCalls(path, message, &calls);
  if (error.has_value()) return error;

  auto normalized = std::make_shared<jinja::DictObject>();
  for (const auto& [key, value] : message.dict().entries) {
    const std::string_view name = key.view();
    const bool moved =
        name == "function_call" || name == "is_error" || name == "images" ||
        (name != "reasoning_content" && std::ranges::count(kThoughtMembers, name) > 0);
    // Templates ask whether a member exists, and not whether it is null.
    if (!moved && (name == "content" || !value.is(Kind::kNone))) normalized->Set(key, value);
  }
  const auto set = [&](std::string_view name, Value value) {
    normalized->Set(UntrustedString(name), std::move(value));
  };
  if (role->view() == "developer" && developer_is_system) set("role", UntrustedString("system"));
  if (role->view() == "function") set("role", UntrustedString("tool"));
  set("content", UntrustedString(words));
  if (jinja::ValueList parts = PartsWithMembers(message); !parts.empty())
    set(kGivenParts, Value::Sequence(std::move(parts)));
  if (!thoughts.empty()) set("reasoning_content", UntrustedString(thoughts));
  if (!calls.empty()) set("tool_calls", Value::Sequence(std::move(calls)));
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
  if (type->view() == "custom")
    return WrongMember(path + ".custom", nullptr, "an object with a name");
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
                                          ChatPromptInput* out) {
  if (messages.items().empty()) {
    return BadField("messages", "'messages' must be an array of at least one message");
  }
  jinja::ValueList normalized(messages.items().size());
  for (size_t i = 0; i < normalized.size(); ++i) {
    std::optional<ApiError> error =
        NormalizeMessage(fmt::format("messages[{}]", i), developer_is_system, messages.items()[i],
                         &normalized[i], out);
    if (error.has_value()) return error;
  }
  out->chat.messages = Value::Sequence(std::move(normalized));
  return std::nullopt;
}

std::optional<ApiError> ReadChatTools(const Value& tools, ChatPromptInput* out) {
  jinja::ValueList functions;
  for (const Value& tool : tools.items()) {
    const std::string at = fmt::format("tools[{}]", functions.size());
    const Value* const custom = FindMember(tool, "custom");
    if (custom != nullptr && StringMember(tool, "type") == "custom") {
      if (auto error = ReadCustomTool(at + ".custom", *custom, &functions)) return error;
      const std::string name(StringMember(*custom, "name"));
      out->aliases[name] = {name, "", /*custom=*/true};
    } else {
      if (auto error = CheckTool(at, tool)) return error;
      functions.push_back(tool);
    }
  }
  if (!functions.empty()) out->chat.tools = Value::Sequence(std::move(functions));
  return std::nullopt;
}

}  // namespace kvasir
