#include "protocol/messages/schema.h"

#include <algorithm>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "protocol/cache_marks.h"
#include "protocol/content_parts.h"
#include "protocol/generation_fields.h"
#include "protocol/history_fields.h"
#include "protocol/messages/deep_inputs.h"
#include "protocol/request_fields.h"
#include "protocol/shared_fields.h"
#include "protocol/steady_prompt.h"
#include "protocol/turns.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

std::optional<ApiError> ReadResult(const std::string& path, const Value& block,
                                   ChatPromptInput* prompt, std::vector<Turn>* turns) {
  if (auto error = CheckBoolMember(path, block, "is_error")) return error;
  turns->push_back({.role = Turn::Role::kTool, .call_id = StringMember(block, "tool_use_id")});
  std::vector<std::string>& texts = turns->back().texts;
  std::optional<ApiError> error =
      ReadContent(path + ".content", FindMember(block, "content"), prompt, &texts);
  const Value* const is_error = FindMember(block, "is_error");
  if ((is_error != nullptr && IsTruthy(*is_error)) || StringMember(block, "status") == "failed") {
    if (texts.empty()) texts.emplace_back();
    texts.front().insert(0, kFailedCallPrefix);
  }
  return error;
}

// Adds a block to its message, or to `turns` if it is the result of a tool. Results answer the calls of
// the message before, so they come before the user's words.
std::optional<ApiError> ReadBlock(const std::string& path, const Value& block, Turn* message,
                                  ChatPromptInput* prompt, std::vector<Turn>* turns) {
  const std::string_view type = StringMember(block, "type");
  if ((type == "thinking" || type == "tool_use") && message->role != Turn::Role::kAssistant) {
    message->texts.push_back(DescribeItem(path, block, prompt));
  } else if (type == "thinking") {
    message->thoughts += StringMember(block, "thinking");
  } else if (type == "redacted_thinking") {
    prompt->adjustments.made.set(Adjustments::kUnreadablePart);
  } else if (type == "tool_use") {
    const Value* const input = FindMember(block, "input");
    if (input == nullptr || !input->is(Kind::kDict)) {
      return BadField(path + ".input", "{}.input must be an object", path);
    }
    if (StringMember(block, "name").empty()) {
      return BadField(path + ".name", "{}.name must be a string that is not empty", path);
    }
    message->calls.push_back(
        {StringMember(block, "id"), std::string(StringMember(block, "name")), *input});
  } else if (type == "tool_result") {
    return ReadResult(path, block, prompt, turns);
  } else {
    return ReadPart(path, block, prompt, &message->texts);
  }
  return std::nullopt;
}

std::optional<ApiError> ReadMessage(const std::string& path, const Value& message,
                                    ChatPromptInput* prompt, std::vector<Turn>* turns) {
  Turn turn;
  const std::string_view role = StringMember(message, "role");
  if (role == "assistant") {
    turn.role = Turn::Role::kAssistant;
  } else if (role == "system") {
    turn.role = Turn::Role::kSystem;
  } else if (role != "user") {
    return BadField(path + ".role", R"({}.role must be "user" or "assistant")", path);
  }
  prompt->question.BeginMessage(message);
  turn.given_parts = PartsWithMembers(message);
  const Value* const content = FindMember(message, "content");
  // A system message may carry only settings.
  if (role == "system" && FindMember(message, "output_config") != nullptr &&
      (content == nullptr || !IsTruthy(*content))) {
    return std::nullopt;
  }
  if (content != nullptr && content->is(Kind::kString)) {
    // Empty words of the user still add a line to their neighbours.
    if (role != "assistant" || !content->view().empty()) turn.texts.emplace_back(content->view());
  } else if (content != nullptr && content->is_sequence(SequenceType::kList)) {
    const size_t before = turns->size();
    for (size_t i = 0; i < content->items().size(); ++i) {
      const std::string at = fmt::format("{}.content[{}]", path, i);
      if (auto error = ReadBlock(at, content->items()[i], &turn, prompt, turns)) return error;
    }
    const bool only_results = turns->size() > before && turn.texts.empty() && turn.calls.empty();
    if (only_results) return std::nullopt;
  } else {
    return BadField(path + ".content", "{}.content must be a string or an array", path);
  }
  turns->push_back(std::move(turn));
  return std::nullopt;
}

bool HasWords(const Turn& turn) {
  return std::ranges::any_of(turn.texts, [](const std::string& text) {
    return text.find_first_not_of(" \t\r\n") != std::string::npos;
  });
}

bool IsEmptyAnswer(const Turn& turn) {
  return turn.role == Turn::Role::kAssistant && !HasWords(turn) && turn.thoughts.empty() &&
         turn.calls.empty();
}

// Whether a system message is hidden once the user has sent a later message.
bool LastsOneTurn(const Value& message) {
  return StringMember(message, "role") == "system" &&
         StringMember(message, "clear_at") == "next_user_message";
}

void ReadConversation(RequestFields& fields, ChatPromptInput* out) {
  std::vector<Turn> turns;
  if (const Value* const system = fields.ReadValue("system")) {
    turns.push_back({.role = Turn::Role::kSystem});
    fields.Fail(ReadContent("system", system, out, &turns.back().texts));
  }
  const Value* const messages = fields.ReadValue("messages");
  if (messages == nullptr || !messages->is_sequence(SequenceType::kList) ||
      messages->items().empty()) {
    return fields.Fail(BadField("messages", "'messages' must be an array of at least one message"));
  }
  size_t last_of_user = 0;
  for (size_t i = 0; i < messages->items().size(); ++i) {
    if (StringMember(messages->items()[i], "role") == "user") last_of_user = i;
  }
  for (size_t i = 0; i < messages->items().size(); ++i) {
    if (i < last_of_user && LastsOneTurn(messages->items()[i])) continue;
    const std::string at = fmt::format("messages[{}]", i);
    fields.Fail(ReadMessage(at, messages->items()[i], out, &turns));
    if (fields.error().has_value()) return;
  }
  if (turns.empty())
    return fields.Fail(BadField("messages", "'messages' has no message with content"));
  // The answer continues an assistant's message at the end. Clients may send an empty one there.
  if (turns.size() > 1 && IsEmptyAnswer(turns.back())) turns.pop_back();
  out->chat.messages = MessagesOf(turns);
  const Turn& last = turns.back();
  if (last.role == Turn::Role::kAssistant && last.calls.empty() && !IsEmptyAnswer(last)) {
    ContinueFinalMessage(fields, "messages", out);
  }
}

bool RunsAtAnthropic(std::string_view tool_type) {
  constexpr std::string_view kPrefixes[] = {"web_search", "web_fetch",   "code_execution",
                                            "advisor",    "tool_search", "mcp_toolset",
                                            "wait_"};
  return std::ranges::any_of(kPrefixes, [&](auto prefix) { return tool_type.starts_with(prefix); });
}

// Hosted tools are left out. But a new conversation that has no others exists only for them: an
// agent would take the model's invention for the result of a search.
std::optional<ApiError> ReadClientTools(const Value& tools, bool is_new, ChatPromptInput* out) {
  if (!tools.is_sequence(SequenceType::kList)) return BadField("tools", "'tools' must be an array");
  jinja::ValueList functions;
  std::optional<ApiError> hosted;
  for (size_t i = 0; i < tools.items().size(); ++i) {
    const Value& tool = tools.items()[i];
    const std::string at = fmt::format("tools[{}]", i);
    const std::string_view type = StringMember(tool, "type");
    if (type.empty() || type == "custom") {
      if (auto error = ReadFunction(at, tool, "input_schema", &functions)) return error;
      continue;
    }
    hosted = UnsupportedField(at + ".type", fmt::format("the server tool '{}'", type));
    if (!RunsAtAnthropic(type)) return hosted;
    out->adjustments.made.set(Adjustments::kHostedTool);
  }
  if (functions.empty()) return is_new ? hosted : std::nullopt;
  out->chat.tools = Value::Sequence(std::move(functions));
  return std::nullopt;
}

// Adds the function that a "tool_addition" block defines, unless `names` has its name.
std::optional<ApiError> ReadAddedTool(const std::string& path, const Value& block,
                                      std::set<std::string_view>* names, jinja::ValueList* out) {
  const Value* const change = FindMember(block, "tool");
  const Value* const tool = change == nullptr ? nullptr : FindMember(*change, "definition");
  if (tool == nullptr || FindMember(*tool, "input_schema") == nullptr ||
      !names->insert(StringMember(*tool, "name")).second) {
    return std::nullopt;
  }
  return ReadFunction(path + ".tool.definition", *tool, "input_schema", out);
}

// Functions that the history defines join those of the request, so that their calls are read.
void ReadAddedTools(RequestFields& fields, ChatPromptInput* out) {
  std::set<std::string_view> names;
  for (const Value& tool : ArrayMember(fields.body(), "tools"))
    names.insert(StringMember(tool, "name"));
  jinja::ValueList functions;
  if (out->chat.tools.is(Kind::kSequence)) functions = out->chat.tools.items();
  const size_t own_count = functions.size();
  const std::span<const Value> messages = ArrayMember(fields.body(), "messages");
  for (size_t i = 0; i < messages.size(); ++i) {
    const std::span<const Value> blocks = ArrayMember(messages[i], "content");
    for (size_t j = 0; j < blocks.size(); ++j) {
      const std::string_view type = StringMember(blocks[j], "type");
      if (type != "tool_addition" && type != "compaction") continue;
      const std::string at = fmt::format("messages[{}].content[{}]", i, j);
      fields.Fail(ReadAddedTool(at, blocks[j], &names, &functions));
      const std::span<const Value> changes = ArrayMember(blocks[j], "tool_changes");
      for (size_t k = 0; k < changes.size(); ++k) {
        fields.Fail(ReadAddedTool(fmt::format("{}.tool_changes[{}]", at, k), changes[k], &names,
                                  &functions));
      }
    }
  }
  for (const Value& added : std::span(functions).subspan(own_count)) {
    if (const Value* const function = FindMember(added, "function")) {
      out->deferred_tools.emplace(StringMember(*function, "name"), Value::None());
    }
  }
  if (!functions.empty()) out->chat.tools = Value::Sequence(std::move(functions));
}

void ReadChoiceOfTool(RequestFields& fields, ChatPromptInput* out) {
  const Value* const choice = fields.ReadValue("tool_choice");
  if (choice == nullptr) return;
  const std::string_view type = StringMember(*choice, "type");
  if (type == "tool") {
    RequireCallOf(fields, StringMember(*choice, "name"), out);
  } else if (type == "any") {
    RequireAnyCall(fields, out);
  } else if (type == "none") {
    out->tool_choice.allowed.emplace();
  } else if (type != "auto") {
    fields.Fail(BadField("tool_choice",
                         "'tool_choice' must be an object whose type is auto, any, tool or none"));
  }
  if (bool serial = false; fields.ReadBool("tool_choice.disable_parallel_tool_use", &serial))
    out->tool_choice.parallel = !serial;
}

}  // namespace

std::optional<ApiError> ParseMessagesRequest(std::string_view body, const SchemaContext& context,
                                             ChatRequest* out) {
  constexpr FieldNames kNames = {.stop = "stop_sequences",
                                 .user = "metadata.user_id",
                                 .least_max_tokens = 0,
                                 .format = FormatField::kOutputConfig};
  const std::optional<std::string> shallow = WithDeepInputsAsText(body);
  RequestFields fields(shallow.has_value() ? *shallow : body,
                       context.only_counts ? "count_tokens" : "messages");
  out->prompt.sees_images = context.sees_images;
  out->prompt.fetched = context.fetched;
  ReadDeferredTools(fields.body(), &out->prompt);
  ReadConversation(fields, &out->prompt);
  if (const Value* const tools = fields.ReadValue("tools")) {
    const bool is_new = ArrayMember(fields.body(), "messages").size() == 1;
    fields.Fail(ReadClientTools(*tools, is_new, &out->prompt));
  }
  ReadAddedTools(fields, &out->prompt);
  out->prompt.cache_marks = ReadCacheMarks(fields.body());
  ReadChoiceOfTool(fields, &out->prompt);
  ReadGenerationFields(fields, kNames, context, &out->generation);
  // Clients must give a limit, and many give the highest of Anthropic's models.
  out->generation.fit_max_tokens = true;
  ReadTemplateVariables(fields, &out->prompt);
  ReadHistoryFields(fields, context, &out->prompt);
  if (!fields.error().has_value()) SteadyPrompt(context.sort_tools, &out->prompt);
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

}  // namespace kvasir
