#include "api/protocols/turns.h"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <utility>

#include "api/protocols/shared_fields.h"
#include "api/request_fields.h"

namespace kvasir {
namespace {

using jinja::Value;

Value Untrusted(std::string_view text) { return Value::String(text, /*trusted=*/false); }

Value Joined(const std::vector<std::string_view>& texts) {
  return Untrusted(fmt::format("{}", fmt::join(texts, "\n")));
}

Value AssistantMessage(const Turn& turn) {
  Value message = Value::Dict({{"role", Untrusted("assistant")}, {"content", Joined(turn.texts)}});
  if (!turn.thoughts.empty()) message = message.With("reasoning_content", Untrusted(turn.thoughts));
  if (turn.calls.empty()) return message;
  jinja::ValueList calls;
  for (const Turn::Call& call : turn.calls) {
    calls.push_back(Value::Dict({{"id", Untrusted(call.id)},
                                 {"type", Untrusted("function")},
                                 {"function", Value::Dict({{"name", Untrusted(call.name)},
                                                           {"arguments", call.arguments}})}}));
  }
  return message.With("tool_calls", Value::Sequence(std::move(calls)));
}

}  // namespace

std::optional<ApiError> ReadTexts(const std::string& path, const Value* content,
                                  std::initializer_list<std::string_view> text_types,
                                  std::vector<std::string_view>* out) {
  if (content == nullptr || content->is(jinja::Kind::kString)) {
    out->push_back(content == nullptr ? std::string_view() : content->view());
    return std::nullopt;
  }
  if (!content->is_sequence(jinja::SequenceType::kList)) {
    return BadField(path, "{} must be a string or an array of objects with a type", path);
  }
  for (size_t i = 0; i < content->items().size(); ++i) {
    const Value& part = content->items()[i];
    const std::string at = fmt::format("{}[{}]", path, i);
    const std::string_view type = StringMember(part, "type");
    if (std::find(text_types.begin(), text_types.end(), type) == text_types.end()) {
      return BadField(at + ".type", "{}.type is '{}'; this model reads only text", at, type);
    }
    const Value* const text = FindMember(part, type == "refusal" ? "refusal" : "text");
    if (text == nullptr || !text->is(jinja::Kind::kString)) {
      return BadField(at + ".text", "{}.text must be a string", at);
    }
    out->push_back(text->view());
  }
  return std::nullopt;
}

Value MessagesOf(std::span<const Turn> turns) {
  using enum Turn::Role;
  jinja::ValueList messages;
  for (auto turn = turns.begin(); turn != turns.end();) {
    if (turn->role == kAssistant) {
      messages.push_back(AssistantMessage(*turn++));
    } else if (turn->role == kTool) {
      messages.push_back(Value::Dict({{"role", Untrusted("tool")},
                                      {"tool_call_id", Untrusted(turn->call_id)},
                                      {"content", Joined(turn->texts)}}));
      ++turn;
    } else {
      const Turn::Role role = messages.empty() ? turn->role : kUser;
      std::vector<std::string_view> texts;
      for (; turn != turns.end() && (turn->role == role || turn->role == kSystem); ++turn) {
        texts.insert(texts.end(), turn->texts.begin(), turn->texts.end());
      }
      messages.push_back(Value::Dict(
          {{"role", Untrusted(role == kUser ? "user" : "system")}, {"content", Joined(texts)}}));
    }
  }
  return Value::Sequence(std::move(messages));
}

std::optional<ApiError> ReadFunction(const std::string& path, const Value& function,
                                     std::string_view schema, jinja::ValueList* out) {
  if (StringMember(function, "name").empty()) {
    return BadField(path + ".name", "{}.name must be a string that is not empty", path);
  }
  if (std::optional<ApiError> error = CheckFunction(path, function, schema)) return error;
  auto shown = std::make_shared<jinja::DictObject>();
  for (const std::string_view name : {"name", "description", "parameters", "strict"}) {
    const Value* const value = FindMember(function, name == "parameters" ? schema : name);
    if (value != nullptr) shown->Set(Untrusted(name), *value);
  }
  out->push_back(
      Value::Dict({{"type", Untrusted("function")}, {"function", Value::Dict(std::move(shown))}}));
  return std::nullopt;
}

}  // namespace kvasir
