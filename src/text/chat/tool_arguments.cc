#include "text/chat/tool_arguments.h"

#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/json_shape.h"
#include "base/strings.h"
#include "text/chat/chat_template.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr std::string_view kArguments = R"({"kvp": "kvw"})";

// The output of one call with these arguments, or nullopt when the template fails.
std::optional<std::string> Probe(const ChatTemplate& parsed, std::string_view arguments,
                                 bool with_answer, bool with_tools) {
  ChatInput input;
  const std::string messages = fmt::format(
      R"([{{"role": "user", "content": "u"}}, {{"role": "assistant", "content": "", "tool_calls": )"
      R"([{{"id": "call00001", "type": "function", )"
      R"("function": {{"name": "f", "arguments": {}}}}}]}}{}])",
      arguments,
      with_answer
          ? R"(, {"role": "tool", "name": "f", "tool_call_id": "call00001", "content": "a"})"
          : "");
  input.messages = jinja::ParseJson(messages).value();
  if (with_tools) {
    input.tools =
        jinja::ParseJson(
            R"([{"type": "function", "function": {"name": "f", "description": "d", "parameters": )"
            R"({"type": "object", "properties": {"kvq": {"type": "string", "description": "d"}}, )"
            R"("required": ["kvq"]}}}])")
            .value();
  }
  input.now = ParseIsoTime("2026-01-02T03:04:05").value();
  input.adapt_tools = false;
  ChatTemplateLimits limits;
  limits.steps = 200'000;
  limits.value_bytes = 16 << 20;
  limits.output_bytes = 1 << 20;
  StatusOr<TracedText> prompt = parsed.Render(input, limits);
  if (!prompt.ok()) {  // See ShownByTemplate::functions_variable.
    input.variables = jinja::ParseJson(R"({"functions": "[]", "datetime": ""})").value();
    prompt = parsed.Render(input, limits);
  }
  if (!prompt.ok()) return std::nullopt;
  return prompt->bytes();
}

bool Holds(const std::optional<std::string>& text, std::string_view part) {
  return text && text->find(part) != std::string::npos;
}

constexpr size_t kUnitEscapeBytes = 6;

// The UTF-16 unit of the \uXXXX with which the text begins; 0 if there is none.
uint32_t LeadingEscapedUnit(std::string_view text) {
  if (text.size() < kUnitEscapeBytes || !text.starts_with("\\u")) return 0;
  return ParseNumber<uint32_t>(text.substr(2, 4), 16).value_or(0);
}

std::string WithoutOptionalEscapes(std::string_view json) {
  std::string plain;
  bool in_string = false;
  while (!json.empty()) {
    uint32_t code = in_string ? LeadingEscapedUnit(json) : 0;
    if (code >= 0xD800 && code < 0xE000) {
      const uint32_t low = LeadingEscapedUnit(json.substr(kUnitEscapeBytes));
      const bool is_pair = code < 0xDC00 && low >= 0xDC00 && low < 0xE000;
      code = is_pair ? 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00) : 0;
    }
    if (code >= ' ' && code != '"' && code != '\\') {
      AppendUtf8(code, &plain);
      json.remove_prefix(code > 0xFFFF ? 2 * kUnitEscapeBytes : kUnitEscapeBytes);
      continue;
    }
    if (json.front() == '"') in_string = !in_string;
    const std::string_view kept = json.substr(0, json.front() == '\\' ? 2 : 1);
    plain += kept;
    json.remove_prefix(kept.size());
  }
  return plain;
}

// The value in the other form, or nullopt when it stays.
StatusOr<std::optional<Value>> Converted(const Value& arguments, ToolArgumentForm form,
                                         size_t* value_count) {
  if (form == ToolArgumentForm::kObject && arguments.is(Kind::kString)) {
    *value_count += ShapeOfJson(arguments.view()).values;
    if (*value_count > jinja::kMaxInnerJsonValues) {
      return ResourceExhausted("the arguments of all tool calls have more than {} values",
                               jinja::kMaxInnerJsonValues);
    }
    StatusOr<Value> object = jinja::ParseJson(arguments.view());
    if (!object.ok() || !object->is(Kind::kDict)) return std::optional<Value>();
    return std::optional<Value>(std::move(*object));
  }
  if (arguments.is(Kind::kString) && arguments.view().find("\\u") != std::string_view::npos) {
    return std::optional<Value>(UntrustedString(WithoutOptionalEscapes(arguments.view())));
  }
  if (form == ToolArgumentForm::kJsonText && arguments.is(Kind::kDict)) {
    // Bounded by the JSON that the object was read from.
    jinja::Runtime runtime({}, std::nullopt);
    KV_ASSIGN_OR_RETURN(TracedText text, jinja::DumpJson(runtime, arguments, {}));
    return std::optional<Value>(Value::String(std::move(text)));
  }
  return std::optional<Value>();
}

StatusOr<Value> ConvertedCall(const Value& call, ToolArgumentForm form, size_t* value_count) {
  if (!call.is(Kind::kDict)) return call;
  const Value* const function = call.dict().Find("function");
  if (function != nullptr && function->is(Kind::kDict)) {
    KV_ASSIGN_OR_RETURN(const Value inner, ConvertedCall(*function, form, value_count));
    return call.With("function", inner);
  }
  const Value* const arguments = call.dict().Find("arguments");
  if (arguments == nullptr) return call;
  KV_ASSIGN_OR_RETURN(const std::optional<Value> converted,
                      Converted(*arguments, form, value_count));
  return converted ? call.With("arguments", *converted) : call;
}

}  // namespace

std::string_view NameOf(ToolArgumentForm form) {
  switch (form) {
    case ToolArgumentForm::kAsGiven:
      return "as given";
    case ToolArgumentForm::kObject:
      return "object";
    case ToolArgumentForm::kJsonText:
      return "JSON text";
  }
  return "?";
}

ToolArgumentForm FindToolArgumentForm(const ChatTemplate& parsed) {
  // A template that prints calls must use one of these names.
  if (parsed.source().find("arguments") == std::string::npos &&
      parsed.source().find("tool_calls") == std::string::npos) {
    return ToolArgumentForm::kAsGiven;
  }
  constexpr std::string_view kAsText = R"("{\"kvp\": \"kvw\"}")";
  for (const bool with_tools : {true, false}) {
    for (const bool with_answer : {true, false}) {
      const auto object = Probe(parsed, kArguments, with_answer, with_tools);
      const auto text = Probe(parsed, kAsText, with_answer, with_tools);
      const bool takes_object =
          Holds(object, "kvp") && Holds(object, "kvw") && !Holds(object, "{'kvp'");
      // Gemma 4 writes its own braces around the text.
      const bool takes_text =
          Holds(text, kArguments) && !Holds(text, "{" + std::string(kArguments));
      // Some templates write an object as tags, and text as it is, in a format that no model writes.
      if (takes_object && takes_text && object == text) return ToolArgumentForm::kAsGiven;
      if (takes_object) return ToolArgumentForm::kObject;
      if (takes_text) return ToolArgumentForm::kJsonText;
    }
  }
  return ToolArgumentForm::kAsGiven;
}

StatusOr<Value> WithToolArguments(const Value& message, ToolArgumentForm form,
                                  size_t* value_count) {
  if (!message.is(Kind::kDict)) return message;
  const Value* const calls = message.dict().Find("tool_calls");
  if (calls == nullptr || !calls->is_sequence(SequenceType::kList)) return message;
  jinja::ValueList converted;
  converted.reserve(calls->items().size());
  for (const Value& call : calls->items()) {
    KV_ASSIGN_OR_RETURN(Value in_form, ConvertedCall(call, form, value_count));
    converted.push_back(std::move(in_form));
  }
  return message.With("tool_calls", Value::Sequence(std::move(converted)));
}

}  // namespace kvasir
