#include "protocol/responses/settings.h"

#include <string_view>
#include <utility>

#include "protocol/responses/history.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::Value;

// `object` with those members of `defaults` that it lacks or has as null.
Value WithDefaults(Value object, std::string_view defaults) {
  if (!object.is(jinja::Kind::kDict)) return object;
  const Value all = jinja::ParseJson(defaults).value();
  for (const auto& [name, value] : all.dict().entries) {
    if (FindMember(object, name.view()) == nullptr) object = object.With(name.view(), value);
  }
  return object;
}

// The request's member `name` as a response shows it.
Value ShownSetting(std::string_view name, const Value& given) {
  if (name == "reasoning") return WithDefaults(given, R"({"effort": null, "summary": null})");
  if (name == "tool_choice" && StringMember(given, "type") == "allowed_tools") {
    return WithDefaults(given, R"({"mode": "auto"})");
  }
  if (name == "text") {
    const Value* const format = FindMember(given, "format");
    if (format == nullptr || StringMember(*format, "type") != "json_schema") {
      return WithDefaults(given, R"({"format": {"type": "text"}})");
    }
    return given.With(
        "format", WithDefaults(*format, R"({"name": "", "description": null, "strict": false})"));
  }
  if (name != "tools") return given;
  jinja::ValueList tools = given.items();
  for (Value& tool : tools) {
    if (StringMember(tool, "type") != "function") continue;
    tool = WithDefaults(tool, R"({"description": null, "parameters": null, "strict": false})");
  }
  return Value::Sequence(std::move(tools));
}

}  // namespace

StatusOr<TracedText> ResponseSettings(const Value& body, const GenerationParameters& parameters,
                                      bool truncates) {
  const SamplingOptions& sampling = parameters.sequence.sampling;
  KV_ASSIGN_OR_RETURN(
      Value settings,
      jinja::ParseJson(fmt::format(
          R"({{"temperature": {}, "top_p": {}, "presence_penalty": {}, "frequency_penalty": {}}})",
          sampling.temperature, sampling.top_p, sampling.presence_penalty,
          sampling.frequency_penalty)));
  for (const char* name :
       {"instructions", "metadata", "parallel_tool_calls", "tool_choice", "tools", "text",
        "temperature", "top_p", "max_output_tokens", "max_tool_calls", "reasoning", "user"}) {
    const Value* const value = FindMember(body, name);
    if (value != nullptr) settings = settings.With(name, ShownSetting(name, *value));
  }
  for (const char* name : {"previous_response_id", "safety_identifier", "prompt_cache_key"}) {
    const std::string_view text = StringMember(body, name);
    if (!text.empty()) settings = settings.With(name, UntrustedString(text));
  }
  settings = WithDefaults(settings, R"({"previous_response_id": null, "instructions": null,
      "metadata": {}, "parallel_tool_calls": true, "tool_choice": "auto", "tools": [],
      "text": {"format": {"type": "text"}}, "top_logprobs": 0,
      "reasoning": null, "max_output_tokens": null, "max_tool_calls": null, "background": false,
      "service_tier": "default", "safety_identifier": null, "prompt_cache_key": null})");
  if (parameters.flex) settings = settings.With("service_tier", UntrustedString("flex"));
  settings = settings.With("truncation", UntrustedString(truncates ? "auto" : "disabled"));
  return CompactJson(settings.With("store", Value::Bool(!parameters.stored_json.empty())));
}

std::string DefaultResponseSettings() {
  return ResponseSettings({}, {}, /*truncates=*/false).value().bytes();
}

}  // namespace kvasir
