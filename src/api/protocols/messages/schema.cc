#include "api/protocols/messages/schema.h"

#include <string>
#include <utility>
#include <vector>

#include "api/answer_grammar.h"
#include "api/protocols/shared_fields.h"
#include "api/protocols/turns.h"
#include "api/request_fields.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

// Adds a block to its message, or to `turns` if it is the result of a tool. Results answer the calls of
// the message before, so they come before the user's words.
std::optional<ApiError> ReadBlock(const std::string& path, const Value& block, Turn* message,
                                  std::vector<Turn>* turns) {
  const std::string_view type = StringMember(block, "type");
  if (type == "text") {
    const Value* const text = FindMember(block, "text");
    if (text == nullptr || !text->is(Kind::kString)) {
      return BadField(path + ".text", "{}.text must be a string", path);
    }
    message->texts.push_back(text->view());
  } else if (type == "thinking") {
    message->thoughts += StringMember(block, "thinking");
  } else if (type == "redacted_thinking") {
    // Encrypted by the server that wrote it.
  } else if (type == "tool_use") {
    const Value* const input = FindMember(block, "input");
    if (input == nullptr || !input->is(Kind::kDict)) {
      return BadField(path + ".input", "{}.input must be an object", path);
    }
    if (StringMember(block, "name").empty()) {
      return BadField(path + ".name", "{}.name must be a string that is not empty", path);
    }
    message->calls.push_back({StringMember(block, "id"), StringMember(block, "name"), *input});
  } else if (type == "tool_result") {
    turns->push_back({.role = Turn::Role::kTool, .call_id = StringMember(block, "tool_use_id")});
    return ReadTexts(path + ".content", FindMember(block, "content"), {"text"},
                     &turns->back().texts);
  } else {
    return BadField(path + ".type",
                    "{}.type is '{}'; this model reads text, thinking, tool_use and tool_result",
                    path, type);
  }
  return std::nullopt;
}

std::optional<ApiError> ReadMessage(const std::string& path, const Value& message,
                                    std::vector<Turn>* turns) {
  Turn turn;
  const std::string_view role = StringMember(message, "role");
  if (role == "assistant") {
    turn.role = Turn::Role::kAssistant;
  } else if (role == "system") {
    turn.role = Turn::Role::kSystem;
  } else if (role != "user") {
    return BadField(path + ".role", R"({}.role must be "user" or "assistant")", path);
  }
  const Value* const content = FindMember(message, "content");
  if (content != nullptr && content->is(Kind::kString)) {
    // Empty words of the user still add a line to their neighbours.
    if (role != "assistant" || !content->view().empty()) turn.texts.push_back(content->view());
  } else if (content != nullptr && content->is_sequence(SequenceType::kList)) {
    const size_t before = turns->size();
    for (size_t i = 0; i < content->items().size(); ++i) {
      const std::string at = fmt::format("{}.content[{}]", path, i);
      if (auto error = ReadBlock(at, content->items()[i], &turn, turns)) return error;
    }
    const bool only_results = turns->size() > before && turn.texts.empty() && turn.calls.empty();
    if (only_results) return std::nullopt;
  } else {
    return BadField(path + ".content", "{}.content must be a string or an array", path);
  }
  turns->push_back(std::move(turn));
  return std::nullopt;
}

bool IsEmptyAnswer(const Turn& turn) {
  return turn.role == Turn::Role::kAssistant && turn.texts.empty() && turn.thoughts.empty() &&
         turn.calls.empty();
}

void ReadConversation(RequestFields& fields, ChatPromptInput* out) {
  std::vector<Turn> turns;
  if (const Value* const system = fields.ReadValue("system")) {
    turns.push_back({.role = Turn::Role::kSystem});
    fields.Fail(ReadTexts("system", system, {"text"}, &turns.back().texts));
  }
  const Value* const messages = fields.ReadValue("messages");
  if (messages == nullptr || !messages->is_sequence(SequenceType::kList) ||
      messages->items().empty()) {
    return fields.Fail(BadField("messages", "'messages' must be an array of at least one message"));
  }
  for (size_t i = 0; i < messages->items().size(); ++i) {
    fields.Fail(ReadMessage(fmt::format("messages[{}]", i), messages->items()[i], &turns));
    if (fields.error().has_value()) return;
  }
  // The answer continues an assistant's message at the end. Clients may send an empty one there.
  if (turns.size() > 1 && IsEmptyAnswer(turns.back())) turns.pop_back();
  out->chat.messages = MessagesOf(turns);
  if (turns.back().role == Turn::Role::kAssistant && turns.back().calls.empty()) {
    ContinueFinalMessage(fields, "messages", out);
  }
}

std::optional<ApiError> ReadClientTools(const Value& tools, ChatPromptInput* out) {
  if (!tools.is_sequence(SequenceType::kList)) return BadField("tools", "'tools' must be an array");
  jinja::ValueList functions;
  for (const Value& tool : tools.items()) {
    const std::string at = fmt::format("tools[{}]", functions.size());
    const std::string_view type = StringMember(tool, "type");
    if (!type.empty() && type != "custom") {
      return UnsupportedField(at + ".type", fmt::format("the server tool '{}'", type));
    }
    if (auto error = ReadFunction(at, tool, "input_schema", &functions)) return error;
  }
  if (!functions.empty()) out->chat.tools = Value::Sequence(std::move(functions));
  return std::nullopt;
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
  const Value* const serial = FindMember(*choice, "disable_parallel_tool_use");
  if (serial != nullptr && serial->is(Kind::kBool)) out->tool_choice.parallel = !serial->as_bool();
}

// Templates of models that think ask for "enable_thinking".
void ReadThinking(const RequestFields& fields, ChatPromptInput* out) {
  const Value* const thinking = fields.ReadValue("thinking");
  if (thinking == nullptr) return;
  const std::string_view type = StringMember(*thinking, "type");
  if (type != "enabled" && type != "disabled") return;
  out->chat.variables = Value::Dict({{"enable_thinking", Value::Bool(type == "enabled")}});
}

void ReadOutputFormat(RequestFields& fields, const SchemaContext& context,
                      GenerationParameters* out) {
  const Value* const format = fields.ReadValue("output_config.format");
  if (format == nullptr) return;
  const std::string_view type = StringMember(*format, "type");
  const Value* const schema = type == "json_schema" ? FindMember(*format, "schema") : nullptr;
  SetAnswerFormat(fields, "output_config.format", type, schema, context, out);
}

}  // namespace

std::optional<ApiError> ParseMessagesRequest(std::string_view body, const SchemaContext& context,
                                             ChatRequest* out) {
  constexpr FieldNames kNames = {.stop = "stop_sequences", .user = "metadata.user_id"};
  RequestFields fields(body);
  ReadConversation(fields, &out->prompt);
  if (const Value* const tools = fields.ReadValue("tools")) {
    fields.Fail(ReadClientTools(*tools, &out->prompt));
  }
  ReadChoiceOfTool(fields, &out->prompt);
  ReadDelivery(fields, kNames, &out->generation);
  ReadLength(fields, kNames, &out->generation);
  // Clients must give a limit, and many give the highest of Anthropic's models.
  out->generation.fit_max_tokens = true;
  ReadSampling(fields, context.sampling, &out->generation);
  ReadOutputFormat(fields, context, &out->generation);
  ReadThinking(fields, &out->prompt);
  ReadTemplateVariables(fields, &out->prompt);  // They replace those of "thinking".
  return fields.error();
}

}  // namespace kvasir
