#include "protocol/shared_fields.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <set>

#include "base/json_shape.h"
#include "protocol/lora_field.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr int64_t kMaxTokenCount = INT32_MAX;

std::set<std::string_view> ToolNamesOf(const ChatPromptInput& prompt) {
  std::set<std::string_view> names;
  if (prompt.chat.tools.is(jinja::Kind::kNone)) return names;
  for (const jinja::Value& tool : prompt.chat.tools.items()) {
    if (const jinja::Value* const function = FindMember(tool, "function")) {
      names.insert(StringMember(*function, "name"));
    }
  }
  return names;
}

// Responses have the fields of a choice beside its "type". Chats have them in a member of that name.
const jinja::Value& FieldsOfChoice(const jinja::Value& choice) {
  const jinja::Value* const inner = FindMember(choice, StringMember(choice, "type"));
  return inner == nullptr ? choice : *inner;
}

std::string ChosenName(const jinja::Value& choice, const ChatPromptInput& prompt) {
  const jinja::Value& named = FieldsOfChoice(choice);
  return NameInPrompt(prompt.aliases, StringMember(named, "namespace"),
                      StringMember(named, "name"));
}

std::optional<ApiError> ReadAllowedTools(const jinja::Value& choice, ChatPromptInput* out) {
  const std::string_view mode =
      FindMember(choice, "mode") == nullptr ? "auto" : StringMember(choice, "mode");
  const jinja::Value* const tools = FindMember(choice, "tools");
  if ((mode != "auto" && mode != "required" && mode != "none") || tools == nullptr ||
      !tools->is(jinja::Kind::kSequence)) {
    return BadField("tool_choice", R"('tool_choice': allowed tools need an array "tools", and the )"
                                   R"("mode" "none", "auto" or "required")");
  }
  const std::set<std::string_view> known = ToolNamesOf(*out);
  std::set<std::string> names;
  std::set<std::string_view> namespaces;
  for (const jinja::Value& tool : tools->items()) {
    const std::string_view type = StringMember(tool, "type");
    if (type == "namespace") namespaces.insert(StringMember(tool, "name"));
    // The other types are hosted tools, which the model does not see.
    if (!type.empty() && type != "function" && type != "custom") continue;
    const std::string& name = *names.insert(ChosenName(tool, *out)).first;
    if (!known.contains(name)) {
      return BadField("tool_choice", "'tool_choice' allows '{}', which is not in 'tools'", name);
    }
  }
  for (const auto& [name, alias] : out->aliases) {
    if (!alias.name_space.empty() && namespaces.contains(alias.name_space)) names.insert(name);
  }
  if (mode == "none") names.clear();
  out->tool_choice.required = mode == "required";
  out->tool_choice.allowed.emplace(names.begin(), names.end());
  if (!out->tool_choice.required || !names.empty()) return std::nullopt;
  return BadField("tool_choice", "'tool_choice' asks for a call, but allows none of 'tools'");
}

void ReadThinkingType(RequestFields& fields, Effort* out) {
  constexpr const char* kName = "thinking.type";
  constexpr std::string_view kTypes[] = {"enabled", "disabled", "adaptive", "between_tools",
                                         "auto"};
  std::string type;
  if (!fields.ReadString(kName, kMaxNameBytes, &type)) return;
  if (std::ranges::count(kTypes, type) == 0) {
    return fields.Fail(
        BadField(kName, "'{}' is '{}', must be one of {}", kName, type, fmt::join(kTypes, ", ")));
  }
  out->thinks = type != "disabled";
}

// Proxies pass these fields from one protocol to another, so each protocol reads all of them.
void ReadEffort(RequestFields& fields, Effort* out) {
  for (const char* name : {"output_config.effort", "reasoning.effort", "reasoning_effort"}) {
    std::string word;
    if (!fields.ReadString(name, kMaxNameBytes, &word)) continue;
    if (word.empty() || word == "auto" || word == "default") continue;
    const auto* const level = std::ranges::find(kEffortLevels, word);
    if (level == kEffortLevels.end()) {
      return fields.Fail(BadField(name, "'{}' is '{}', must be one of {}", name, word,
                                  fmt::join(kEffortLevels, ", ")));
    }
    out->level = level - kEffortLevels.begin();
    out->thinks = word != "none";
  }
  int64_t budget = 0;
  if (fields.ReadInteger("thinking.budget_tokens", -1, kMaxTokenCount, &budget)) {
    out->budget_tokens = budget;
  }
  // As llama-server, vLLM, Qwen's API and OpenRouter call it.
  for (const char* name : {"reasoning_budget_tokens", "thinking_budget_tokens", "reasoning_budget",
                           "thinking_token_budget", "thinking_budget", "reasoning.max_tokens"}) {
    if (fields.ReadInteger(name, INT64_MIN, INT64_MAX, &budget)) out->budget_tokens = budget;
  }
  // To OpenRouter's clients, a budget switches thoughts on.
  if (fields.Has("reasoning.max_tokens") && out->budget_tokens > 0)
    out->thinks = out->thinks.value_or(true);
  // A switch wins over a level.
  ReadThinkingType(fields, out);
  for (const char* name : {"reasoning.enabled", "enable_thinking"}) {
    if (bool on = false; fields.ReadBool(name, &on)) out->thinks = on;
  }
  if (out->level == 0U) out->level.reset();
}

}  // namespace

void ReadDelivery(RequestFields& fields, const FieldNames& names, GenerationParameters* out) {
  fields.ReadString("model", kMaxNameBytes, &out->model);
  fields.Accept("lora");  // The server has chosen the adapter, since the context depends on it.
  for (const std::string_view name : kForeignAdapterFields) fields.Accept(name);
  fields.ReadBool("stream", &out->stream);
  fields.ReadString(names.user, kMaxNameBytes, &out->user);
  fields.ReadString("cache_salt", kMaxNameBytes, &out->cache_salt);
  fields.ReadBool("no_store", &out->no_store);
  int64_t integer = 0;
  if (fields.ReadInteger("priority", INT32_MIN, INT32_MAX, &integer)) {
    out->priority = static_cast<int32_t>(integer);
  }
  // The other tiers concern only the vendor's service, and stay unread.
  out->flex = StringMember(fields.body(), "service_tier") == "flex";
  if (out->flex) fields.Accept("service_tier");
  double seconds = 0.0;
  if (fields.ReadNumber("timeout_s", 0.001, kMaxTimeoutSeconds, &seconds)) out->timeout_s = seconds;
}

std::optional<ApiError> CheckFunction(const std::string& path, const jinja::Value& function,
                                      std::string_view schema) {
  const jinja::Value* const parameters = FindMember(function, schema);
  if (parameters != nullptr && !parameters->is(jinja::Kind::kDict)) {
    return WrongMember(fmt::format("{}.{}", path, schema), parameters, "an object");
  }
  const jinja::Value* const type =
      parameters == nullptr ? nullptr : FindMember(*parameters, "type");
  if (type != nullptr && type->is(jinja::Kind::kString) && type->view() != "object") {
    return WrongMember(fmt::format("{}.{}.type", path, schema), type, "\"object\"");
  }
  if (auto error = CheckBoolMember(path, function, "strict")) return error;
  const jinja::Value* const description = FindMember(function, "description");
  if (description == nullptr || description->is(jinja::Kind::kString)) return std::nullopt;
  return BadField(path + ".description", "{}.description must be a string", path);
}

std::optional<ApiError> CheckBoolMember(const std::string& path, const jinja::Value& object,
                                        std::string_view name) {
  const jinja::Value* const member = FindMember(object, name);
  if (member == nullptr || member->is(jinja::Kind::kBool)) return std::nullopt;
  return WrongMember(fmt::format("{}.{}", path, name), member, "true or false");
}

void RequireAnyCall(RequestFields& fields, ChatPromptInput* out) {
  out->tool_choice.required = true;
  if (!out->chat.tools.is(jinja::Kind::kNone)) return;
  fields.Fail(BadField("tool_choice", "'tool_choice' asks for a call, but there are no 'tools'"));
}

void RequireCallOf(RequestFields& fields, std::string_view name, ChatPromptInput* out) {
  if (!ToolNamesOf(*out).contains(name)) {
    return fields.Fail(BadField("tool_choice",
                                "'tool_choice' must name a function of 'tools', and its "
                                "'namespace' if several have the name"));
  }
  out->tool_choice.required = true;
  out->tool_choice.allowed.emplace().emplace_back(name);
}

void ReadToolChoice(RequestFields& fields, ChatPromptInput* out) {
  bool parallel = true;
  if (fields.ReadBool("parallel_tool_calls", &parallel)) out->tool_choice.parallel = parallel;
  std::string choice;
  if (!fields.IsString("tool_choice")) {
    if (!fields.ReadTypeOf("tool_choice", &choice)) return;
    const jinja::Value& object = *fields.ReadValue("tool_choice");
    if (choice == "allowed_tools")
      return fields.Fail(ReadAllowedTools(FieldsOfChoice(object), out));
    if (choice != "function" && choice != "custom") {
      return fields.Fail(UnsupportedField("tool_choice", fmt::format("the type '{}'", choice)));
    }
    return RequireCallOf(fields, ChosenName(object, *out), out);
  }
  if (!fields.ReadString("tool_choice", kMaxNameBytes, &choice)) return;
  if (choice == "none") {
    out->tool_choice.allowed.emplace();
  } else if (choice == "required") {
    RequireAnyCall(fields, out);
  } else if (choice != "auto") {
    fields.Fail(BadField("tool_choice",
                         "'tool_choice' is '{}', must be \"none\", \"auto\", \"required\" or an "
                         "object",
                         choice));
  }
}

void ReadTemplateVariables(RequestFields& fields, ChatPromptInput* out) {
  if (const jinja::Value* const variables = fields.ReadObject("chat_template_kwargs")) {
    out->chat.variables = *variables;
  }
  if (std::string day; fields.ReadString("template_date", kMaxNameBytes, &day)) {
    const StatusOr<std::tm> date = ParseIsoTime(day);
    if (!date.ok())
      return fields.Fail(BadField(
          "template_date", "'template_date' is '{}', must be a day such as 2026-01-31", day));
    out->date = *date;
  }
  Effort& effort = out->chat.effort;
  ReadEffort(fields, &effort);
  // The variables decide, so those that follow from the other fields must agree with them.
  const jinja::Value* const on = FindMember(out->chat.variables, "enable_thinking");
  if (on != nullptr && effort.thinks.has_value()) effort.thinks = IsTruthy(*on);
}

void ContinueFinalMessage(RequestFields& fields, std::string_view asked_by, ChatPromptInput* out) {
  if (!out->chat.messages.is(jinja::Kind::kSequence)) return;  // An error is pending.
  const jinja::Value& last = out->chat.messages.items().back();
  if (StringMember(last, "role") != "assistant") {
    fields.Fail(BadField(asked_by, "'{}' needs an assistant message at the end of '{}'", asked_by,
                         out->field));
  }
  out->continue_final_message = true;
  out->chat.add_generation_prompt = false;
}

bool ContinuesUnasked(const RequestFields& fields, const SchemaContext& context,
                      const jinja::Value& messages) {
  if (!context.follows_ollama || !messages.is(jinja::Kind::kSequence) || messages.items().empty())
    return false;
  const jinja::Value& last = messages.items().back();
  return StringMember(last, "role") == "assistant" && ArrayMember(last, "tool_calls").empty() &&
         !fields.Has("continue_final_message") && !fields.Has("add_generation_prompt");
}

std::optional<ApiError> CheckArgumentText(const std::string& path, std::string_view arguments) {
  // A template may want the object that the text spells; text that is no JSON stays text. So does
  // JSON that is too deep, because a model can write it in a few tokens.
  if (ShapeOfJson(arguments).depth > size_t{jinja::kMaxJsonDepth}) return std::nullopt;
  const Status parsed = jinja::ParseJson(arguments, jinja::kMaxInnerJsonValues).status();
  if (parsed.code() != StatusCode::kResourceExhausted) return std::nullopt;
  return BadField(path, "The JSON of {} {}", path, MessageOf(parsed));
}

ApiError WrongMember(const std::string& path, const jinja::Value* member,
                     std::string_view expected) {
  const bool empty =
      member != nullptr && member->is(jinja::Kind::kString) && member->view().empty();
  return BadField(path, "{} {}; {} is expected", path,
                  member == nullptr ? "is missing"
                  : empty           ? "is empty"
                                    : "has the wrong type",
                  expected);
}

}  // namespace kvasir
