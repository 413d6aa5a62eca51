#include "api/protocols/responses/schema.h"

#include <string>
#include <utility>
#include <vector>

#include "api/answer_grammar.h"
#include "api/protocols/shared_fields.h"
#include "api/protocols/turns.h"
#include "api/request_fields.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

// Sorts the items of the input into turns. An assistant's thoughts, words and calls are items of
// their own, and belong to one turn if they come in this order.
class InputItems {
 public:
  explicit InputItems(std::vector<Turn>* turns) : turns_(*turns) {}

  std::optional<ApiError> Add(const std::string& path, const Value& item) {
    std::string_view type = StringMember(item, "type");
    if (type.empty() && FindMember(item, "role") != nullptr) type = "message";
    if (type == "message") return AddMessage(path, item);
    if (type == "function_call") return AddCall(path, item);
    if (type == "function_call_output") return AddOutput(path, item);
    if (type == "reasoning") return AddReasoning(item);
    if (type == "item_reference") {
      return UnsupportedField(path, "a reference to a stored item; this server stores none");
    }
    return UnsupportedField(path + ".type", fmt::format("an item of the type '{}'", type));
  }

 private:
  // The last item of the assistant's turn at the end; kNone if the next item cannot continue one.
  enum class Last : uint8_t { kNone, kThoughts, kWordsOrCall };

  Turn& Begin(Turn::Role role, Last last = Last::kNone) {
    last_ = last;
    turns_.push_back({.role = role});
    return turns_.back();
  }

  // The assistant's turn, for its words or a call.
  Turn& Answer(bool continues) {
    if (!continues) Begin(Turn::Role::kAssistant);
    last_ = Last::kWordsOrCall;
    return turns_.back();
  }

  std::optional<ApiError> AddMessage(const std::string& path, const Value& item) {
    const std::string_view role = StringMember(item, "role");
    if (role != "user" && role != "assistant" && role != "system" && role != "developer") {
      return BadField(path + ".role",
                      R"({}.role must be "user", "assistant", "system" or "developer")", path);
    }
    Turn& turn = role == "assistant"
                     ? Answer(last_ == Last::kThoughts)
                     : Begin(role == "user" ? Turn::Role::kUser : Turn::Role::kSystem);
    return ReadTexts(path + ".content", FindMember(item, "content"),
                     {"input_text", "output_text", "text", "refusal"}, &turn.texts);
  }

  std::optional<ApiError> AddCall(const std::string& path, const Value& item) {
    const Value* const given = FindMember(item, "arguments");
    const Value arguments = given == nullptr ? Value::String("{}", false) : *given;
    if (StringMember(item, "name").empty()) {
      return BadField(path + ".name", "{}.name must be a string that is not empty", path);
    }
    if (!arguments.is(Kind::kString)) {
      return BadField(path + ".arguments", "{}.arguments must be a string of JSON", path);
    }
    Answer(last_ != Last::kNone)
        .calls.push_back({StringMember(item, "call_id"), StringMember(item, "name"), arguments});
    return CheckArgumentText(path + ".arguments", arguments.view());
  }

  std::optional<ApiError> AddOutput(const std::string& path, const Value& item) {
    Turn& turn = Begin(Turn::Role::kTool);
    turn.call_id = StringMember(item, "call_id");
    return ReadTexts(path + ".output", FindMember(item, "output"),
                     {"input_text", "output_text", "text"}, &turn.texts);
  }

  std::optional<ApiError> AddReasoning(const Value& item) {
    const Value* const content = FindMember(item, "content");
    if (content == nullptr || !content->is_sequence(SequenceType::kList)) return std::nullopt;
    std::string thoughts;
    for (const Value& part : content->items()) thoughts += StringMember(part, "text");
    last_ = Last::kNone;
    if (!thoughts.empty())
      Begin(Turn::Role::kAssistant, Last::kThoughts).thoughts = std::move(thoughts);
    return std::nullopt;
  }

  std::vector<Turn>& turns_;
  Last last_ = Last::kNone;
};

std::optional<ApiError> ReadInput(const RequestFields& fields, ChatPromptInput* out) {
  std::vector<Turn> turns;
  if (const Value* const instructions = fields.ReadValue("instructions")) {
    if (!instructions->is(Kind::kString)) {
      return BadField("instructions", "'instructions' must be a string");
    }
    if (!instructions->view().empty())
      turns.push_back({Turn::Role::kSystem, {instructions->view()}});
  }
  const Value* const input = fields.ReadValue("input");
  if (input != nullptr && input->is(Kind::kString)) {
    turns.push_back({Turn::Role::kUser, {input->view()}});
  } else if (input != nullptr && input->is_sequence(SequenceType::kList)) {
    InputItems items(&turns);
    for (size_t i = 0; i < input->items().size(); ++i) {
      if (auto error = items.Add(fmt::format("input[{}]", i), input->items()[i])) return error;
    }
  } else {
    return BadField("input", "'input' must be a string or an array of items");
  }
  if (turns.empty()) return BadField("input", "'input' must be an array of at least one message");
  out->field = "input";
  out->chat.messages = MessagesOf(turns);
  return std::nullopt;
}

std::optional<ApiError> ReadFunctionTools(const Value& tools, ChatPromptInput* out) {
  if (!tools.is_sequence(SequenceType::kList)) return BadField("tools", "'tools' must be an array");
  jinja::ValueList functions;
  for (size_t i = 0; i < tools.items().size(); ++i) {
    const Value& tool = tools.items()[i];
    const std::string at = fmt::format("tools[{}]", i);
    const std::string_view type = StringMember(tool, "type");
    if (type.empty()) return BadField(at + ".type", "{}.type must be a string", at);
    // An offer that the model does not see: agents always offer the tools of OpenAI's servers.
    if (type != "function") continue;
    if (auto error = ReadFunction(at, tool, "parameters", &functions)) return error;
  }
  if (!functions.empty()) out->chat.tools = Value::Sequence(std::move(functions));
  return std::nullopt;
}

void ReadTextFormat(RequestFields& fields, const SchemaContext& context,
                    GenerationParameters* out) {
  const Value* const text = fields.ReadValue("text");
  if (text != nullptr && !text->is(Kind::kDict)) {
    return fields.Fail(BadField("text", "'text' must be an object"));
  }
  std::string type;
  if (!fields.ReadTypeOf("text.format", &type)) return;
  SetAnswerFormat(fields, "text.format", type, fields.ReadValue("text.format.schema"), context,
                  out);
}

void RefuseState(RequestFields& fields) {
  constexpr std::pair<const char*, const char*> kRefused[] = {
      {"previous_response_id",
       "continuing a stored response (this server stores none; send the whole conversation in "
       "'input')"},
      {"conversation", "a stored conversation (send it in 'input')"},
      {"prompt", "a stored prompt"},
      {"background", "answering in the background"},
      {"top_logprobs", "log-probabilities in responses (use /v1/chat/completions)"},
  };
  for (const auto& [name, what] : kRefused) {
    if (!fields.IsOff(name)) fields.Fail(UnsupportedField(name, what));
  }
}

// The JSON object of the fields that a response repeats from its request.
StatusOr<TracedText> RepeatedSettings(const RequestFields& fields) {
  Value settings = jinja::ParseJson(R"({"instructions": null, "metadata": {},
      "parallel_tool_calls": true, "tool_choice": "auto", "tools": [],
      "text": {"format": {"type": "text"}}, "truncation": "disabled"})")
                       .value();
  for (const char* name :
       {"instructions", "metadata", "parallel_tool_calls", "tool_choice", "tools", "text",
        "temperature", "top_p", "max_output_tokens", "reasoning", "user"}) {
    if (const Value* const value = fields.ReadValue(name)) settings = settings.With(name, *value);
  }
  jinja::Runtime runtime({}, std::nullopt);
  jinja::JsonStyle compact;
  compact.item_separator = TracedText(",", false);
  compact.key_separator = TracedText(":", false);
  return jinja::DumpJson(runtime, settings, compact);
}

}  // namespace

std::optional<ApiError> ParseResponsesRequest(std::string_view body, const SchemaContext& context,
                                              ChatRequest* out) {
  constexpr FieldNames kNames = {.max_tokens = "max_output_tokens", .stop = nullptr};
  RequestFields fields(body);
  RefuseState(fields);
  fields.Fail(ReadInput(fields, &out->prompt));
  if (const Value* const tools = fields.ReadValue("tools")) {
    fields.Fail(ReadFunctionTools(*tools, &out->prompt));
  }
  ReadDelivery(fields, kNames, &out->generation);
  ReadLength(fields, kNames, &out->generation);
  out->generation.fit_max_tokens = true;
  ReadSampling(fields, context.sampling, &out->generation);
  ReadTextFormat(fields, context, &out->generation);
  ReadToolChoice(fields, "tool_choice.name", &out->prompt);
  ReadTemplateVariables(fields, &out->prompt);
  if (fields.error().has_value()) return fields.error();
  const StatusOr<TracedText> repeated = RepeatedSettings(fields);
  if (!repeated.ok()) {
    return BadField("", "The response cannot repeat the request's fields: {}",
                    MessageOf(repeated.status()));
  }
  out->generation.repeated_json = repeated->bytes();
  return std::nullopt;
}

}  // namespace kvasir
