#include "protocol/responses/schema.h"

#include <algorithm>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "protocol/cache_marks.h"
#include "protocol/content_parts.h"
#include "protocol/generation_fields.h"
#include "protocol/history_fields.h"
#include "protocol/request_fields.h"
#include "protocol/responses/history.h"
#include "protocol/responses/settings.h"
#include "protocol/responses/tools.h"
#include "protocol/shared_fields.h"
#include "protocol/steady_prompt.h"
#include "protocol/turns.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

bool IsIdOfReasoning(std::string_view id) { return id.starts_with("rs_"); }

// Sorts the items of the input into turns. An assistant's thoughts, words and calls are items of
// their own. They belong to one turn if they come in this order, or in any order after a call.
class InputItems {
 public:
  InputItems(ChatPromptInput* prompt, std::vector<Turn>* turns)
      : prompt_(*prompt), turns_(*turns) {}

  std::optional<ApiError> Add(const std::string& path, const Value& item) {
    prompt_.question.BeginMessage(item);
    if (const auto id = ReferenceOf(item)) return AddReference(path, *id);
    std::string_view type = StringMember(item, "type");
    if (type.empty() && FindMember(item, "role") != nullptr) type = "message";
    if (type == "message") return AddMessage(path, item);
    if (type == "function_call" || type == "custom_tool_call") return AddCall(path, item);
    if (type == "function_call_output" || type == "custom_tool_call_output") {
      return ReadContent(path + ".output", FindMember(item, "output"), &prompt_,
                         &BeginResult(item).texts);
    }
    if (type == "reasoning") return AddReasoning(item);
    const Value* const text = FindMember(item, "text");
    if (type == "configuration_update" && text != nullptr &&
        FindMember(*text, "format") != nullptr) {
      prompt_.format_update = item;
    }
    if (type == "agent_message") return AddAgentMessage(path, item);
    if (AddOther(path, type, item)) return std::nullopt;
    return UnsupportedField(path + ".type", fmt::format("an item of the type '{}'", type));
  }

 private:
  // The last item of the assistant's turn at the end; kNone if the next item cannot continue one.
  enum class Last : uint8_t { kNone, kThoughts, kWords, kCall };

  Turn& Begin(Turn::Role role) {
    last_ = Last::kNone;
    turns_.push_back({.role = role});
    return turns_.back();
  }

  Turn& BeginResult(const Value& item) {
    Turn& turn = Begin(Turn::Role::kTool);
    turn.call_id = StringMember(item, "call_id");
    return turn;
  }

  // The assistant's turn for an item of this kind. Results must follow the turn with their calls.
  Turn& Answer(Last kind) {
    if (last_ == Last::kNone || (last_ >= kind && last_ != Last::kCall)) {
      Begin(Turn::Role::kAssistant);
    }
    last_ = std::max(last_, kind);
    return turns_.back();
  }

  std::optional<ApiError> AddMessage(const std::string& path, const Value& item) {
    const std::string_view role = StringMember(item, "role");
    if (role != "user" && role != "assistant" && role != "system" && role != "developer") {
      return BadField(path + ".role",
                      R"({}.role must be "user", "assistant", "system" or "developer")", path);
    }
    Turn& turn = role == "assistant"
                     ? Answer(Last::kWords)
                     : Begin(role == "user" ? Turn::Role::kUser : Turn::Role::kSystem);
    turn.given_parts = PartsWithMembers(item);
    return ReadContent(path + ".content", FindMember(item, "content"), &prompt_, &turn.texts);
  }

  // Only OpenAI's servers encrypt. With others, Codex puts plain text into "encrypted_content".
  std::optional<ApiError> AddAgentMessage(const std::string& path, const Value& item) {
    std::vector<std::string>& texts = Begin(Turn::Role::kUser).texts;
    texts.push_back(fmt::format("[Message from {} to {}]", StringMember(item, "author"),
                                StringMember(item, "recipient")));
    jinja::ValueList parts;
    for (const Value& part : ArrayMember(item, "content")) {
      const Value* text = FindMember(part, "encrypted_content");
      if (text == nullptr) text = FindMember(part, "text");
      parts.push_back(text == nullptr
                          ? part
                          : Value::Dict({{"type", UntrustedString("text")}, {"text", *text}}));
    }
    const Value plain = Value::Sequence(std::move(parts));
    return ReadContent(path + ".content",
                       plain.items().empty() ? FindMember(item, "content") : &plain, &prompt_,
                       &texts);
  }

  std::optional<ApiError> AddCall(const std::string& path, const Value& item) {
    const bool custom = StringMember(item, "type") == "custom_tool_call";
    const char* const member = custom ? "input" : "arguments";
    const Value* const given = FindMember(item, member);
    const std::string_view name = StringMember(item, "name");
    if (name.empty()) {
      return BadField(path + ".name", "{}.name must be a string that is not empty", path);
    }
    if (given != nullptr && !given->is(Kind::kString)) {
      return BadField(fmt::format("{}.{}", path, member), "{}.{} must be a string{}", path, member,
                      custom ? "" : " of JSON");
    }
    Value arguments = given == nullptr ? UntrustedString("{}") : *given;
    if (custom) arguments = ArgumentsOfInput(StringMember(item, member));
    Answer(Last::kCall)
        .calls.push_back({StringMember(item, "call_id"),
                          NameInPrompt(prompt_.aliases, StringMember(item, "namespace"), name),
                          arguments});
    return custom ? std::nullopt : CheckArgumentText(path + ".arguments", arguments.view());
  }

  // The item was not found. A request may lack only reasoning, but responses that were stored before
  // 0.14.0 may lack any item. The model then learns that one is missing.
  std::optional<ApiError> AddReference(const std::string& path, std::string_view id) {
    prompt_.adjustments.made.set(Adjustments::kStoredItem);
    if (!IsIdOfReasoning(id)) {
      prompt_.adjustments.Omit(Adjustments::kStoredItem, path,
                               "An item was left out, because it is not stored");
      Answer(Last::kWords)
          .texts.emplace_back("[An earlier item was here. Its text is not available.]");
    }
    return std::nullopt;
  }

  // OpenAI's own models reveal only a summary of their thoughts.
  std::optional<ApiError> AddReasoning(const Value& item) {
    std::string thoughts;
    for (const char* member : {"content", "summary"}) {
      if (!thoughts.empty()) break;
      for (const Value& part : ArrayMember(item, member)) thoughts += StringMember(part, "text");
    }
    if (!thoughts.empty()) {
      Answer(Last::kThoughts).thoughts += thoughts;
    } else if (!StringMember(item, "encrypted_content").empty()) {
      prompt_.adjustments.made.set(Adjustments::kUnreadablePart);
    }
    return std::nullopt;
  }

  // Items of OpenAI's built-in tools, and notes of its servers. False: the type is neither.
  bool AddOther(const std::string& path, std::string_view type, const Value& item) {
    constexpr std::string_view kNotes[] = {"additional_tools", "configuration_update",
                                           "current_time_reminder", "reasoning_deadline"};
    const std::string_view call_id = StringMember(item, "call_id");
    const bool is_call = type.ends_with("_call") || type == "program";
    Turn* turn = nullptr;
    if (is_call && !call_id.empty()) {
      // Another item has the result, so this one is shown as a call.
      const std::string_view name = type.substr(0, type.rfind("_call"));
      Answer(Last::kCall).calls.push_back({call_id, std::string(name), ArgumentsOfItem(item)});
      return true;
    }
    if (type.ends_with("_output")) {
      turn = &BeginResult(item);
      if (call_id.empty()) turn->call_id = StringMember(item, "id");
    } else if (is_call || type == "mcp_list_tools" || type == "mcp_approval_request") {
      turn = last_ == Last::kNone ? &Answer(Last::kThoughts) : &turns_.back();
    } else if (type == "mcp_approval_response" || type.starts_with("compaction")) {
      turn = &Begin(Turn::Role::kUser);
    } else if (std::ranges::count(kNotes, type) > 0) {
      turn = &Begin(Turn::Role::kSystem);
    } else {
      return false;
    }
    turn->texts.push_back(DescribeItem(path, item, &prompt_));
    return true;
  }

  static Value ArgumentsOfItem(const Value& item) {
    constexpr std::string_view kFraming[] = {"type",   "id",     "call_id",
                                             "status", "caller", "fingerprint"};
    auto arguments = std::make_shared<jinja::DictObject>();
    for (const auto& [name, value] : item.dict().entries) {
      if (std::ranges::count(kFraming, name.view()) == 0) arguments->Set(name, value);
    }
    return Value::Dict(std::move(arguments));
  }

  ChatPromptInput& prompt_;
  std::vector<Turn>& turns_;
  Last last_ = Last::kNone;
};

// Why the reference at `path` stands for no item. Its code is that of a missing previous response.
ApiError UnresolvedReference(const std::string& path, std::string_view id, bool is_repeated) {
  constexpr size_t kShownIdBytes = 200;
  if (id.empty()) return BadField(path, "{} must be a string that is not empty", path);
  if (is_repeated) return BadField(path, "{} repeats an earlier reference; remove it", path);
  ApiError error = BadField(path,
                            "Item with id '{}' not found. Its response was not stored, or was "
                            "deleted or evicted; send the item itself in 'input'.",
                            id.substr(0, kShownIdBytes));
  error.code = "previous_response_not_found";
  return error;
}

// The items of the request's input, with the stored ones in place of references to them.
std::optional<ApiError> ReadOwnItems(const RequestFields& fields, const ResponseHistory& history,
                                     jinja::ValueList* out) {
  const Value* const input = fields.ReadValue("input");
  if (input == nullptr) return std::nullopt;
  if (input->is(Kind::kString)) {
    out->push_back(Value::Dict({{"role", UntrustedString("user")}, {"content", *input}}));
    return std::nullopt;
  }
  if (!input->is_sequence(SequenceType::kList)) {
    return BadField("input", "'input' must be a string or an array of items");
  }
  std::set<std::string_view> resolved;  // Repeating a reference must not multiply a long text.
  for (const Value& item : input->items()) {
    // Earlier in the input, it is only history.
    if (&item == &input->items().back() && StringMember(item, "type") == "compaction_trigger") {
      return UnsupportedField(fmt::format("input[{}].type", out->size()),
                              "compaction by a 'compaction_trigger' item");
    }
    const std::optional<std::string_view> id = ReferenceOf(item);
    if (!id.has_value()) {
      out->push_back(item);
      continue;
    }
    const bool is_repeated = !resolved.insert(*id).second;
    const Value* const stored = is_repeated ? nullptr : history.FindItem(*id);
    if (stored == nullptr && !IsIdOfReasoning(*id))
      return UnresolvedReference(fmt::format("input[{}].id", out->size()), *id, is_repeated);
    out->push_back(stored == nullptr ? item : *stored);
  }
  return std::nullopt;
}

// Adds the items of the stored responses with these ids. REQUIRES: `history` has them.
std::optional<ApiError> AddEarlierItems(const ResponseHistory& history, const jinja::ValueList& ids,
                                        ChatPromptInput* prompt, InputItems* items) {
  size_t index = 0;
  for (const Value& id : ids) {
    const StoredResponse& earlier = *history.Find(id.view());
    prompt->guesses_charsets = !earlier.has_strict_text();
    for (const Value& item : earlier.Items()) {
      const std::string path = fmt::format("previous_response_id[{}]", index++);
      if (auto error = items->Add(path, item)) return error;
    }
  }
  prompt->guesses_charsets = false;
  return std::nullopt;
}

// `stored` gets the first line of the response's record.
std::optional<ApiError> ReadInput(const RequestFields& fields, const ResponseHistory& history,
                                  ChatPromptInput* out, Value* stored) {
  jinja::ValueList earlier_ids, own_items;
  if (!fields.IsOff("previous_response_id")) {
    const Value* const previous = fields.ReadValue("previous_response_id");
    if (previous == nullptr || !previous->is(Kind::kString)) {
      return BadField("previous_response_id", "'previous_response_id' must be a string");
    }
    if (auto error = history.Continue(previous->view(), &earlier_ids)) return error;
  }
  std::vector<Turn> turns;
  if (const Value* const instructions = fields.ReadValue("instructions")) {
    if (!instructions->is(Kind::kString)) {
      return BadField("instructions", "'instructions' must be a string");
    }
    if (!instructions->view().empty())
      turns.push_back({Turn::Role::kSystem, {std::string(instructions->view())}});
  }
  if (auto error = ReadOwnItems(fields, history, &own_items)) return error;
  InputItems items(out, &turns);
  if (auto error = AddEarlierItems(history, earlier_ids, out, &items)) return error;
  for (size_t i = 0; i < own_items.size(); ++i) {
    if (auto error = items.Add(fmt::format("input[{}]", i), own_items[i])) return error;
  }
  *stored = RequestOfRecord(std::move(earlier_ids), std::move(own_items));
  if (turns.empty() && !fields.Has("input")) {
    return BadField("input", "'input' must be a string or an array of items");
  }
  if (turns.empty()) return BadField("input", "'input' must be an array of at least one message");
  out->field = "input";
  out->chat.messages = MessagesOf(turns);
  return std::nullopt;
}

// The format of the last "configuration_update" replaces the request's own.
void ReadFormatUpdate(RequestFields& fields, const SchemaContext& context, ChatRequest* out) {
  if (fields.error().has_value() || out->prompt.format_update.is(Kind::kNone)) return;
  GenerationParameters& generation = out->generation;
  generation.sequence.grammar = nullptr;
  generation.answer_schema.reset();
  generation.foreign_format.clear();
  RequestFields update = RequestFields::Within(out->prompt.format_update);
  ReadAnswerGrammar(update, FormatField::kText, context, &generation);
  if (!update.error().has_value()) return;
  ApiError error = *update.error();
  error.message.insert(0, "In the last 'configuration_update' with a format: ");
  error.param = "input";
  fields.Fail(std::move(error));
}

StatusOr<Value> TakeParsedBody(std::string_view body, ResponseHistory* history) {
  if (history == nullptr || !history->parsed_body.has_value()) return jinja::ParseJson(body);
  return *std::exchange(history->parsed_body, std::nullopt);
}

}  // namespace

Value ReadResponsesPrompt(RequestFields& fields, const SchemaContext& context,
                          ChatPromptInput* out) {
  fields.Fail(ReadResponsesTools(fields.body(), out));
  fields.Accept("tools");
  out->sees_images = context.sees_images;
  out->fetched = context.fetched;
  const ResponseHistory none;
  Value stored;
  fields.Fail(ReadInput(fields, context.history ? *context.history : none, out, &stored));
  ReadToolChoice(fields, out);
  if (!fields.error().has_value()) fields.Fail(CheckHasOwnTool(fields.body(), *out));
  ReadTemplateVariables(fields, out);
  ReadHistoryFields(fields, context, out);
  if (!fields.error().has_value()) SteadyPrompt(context.sort_tools, out);
  return stored;
}

std::optional<ApiError> ParseResponsesRequest(std::string_view body, const SchemaContext& context,
                                              ChatRequest* out) {
  constexpr FieldNames kNames = {
      .max_tokens = "max_output_tokens", .stop = nullptr, .format = FormatField::kText};
  RequestFields fields = RequestFields::Parsed(TakeParsedBody(body, context.history), "responses");
  Value stored = ReadResponsesPrompt(fields, context, &out->prompt);
  bool store = true;
  fields.ReadBool("store", &store);
  ReadGenerationFields(fields, kNames, context, &out->generation);
  if (out->generation.model.empty() && context.history != nullptr)
    out->generation.model = context.history->kept_model;
  ReadFormatUpdate(fields, context, out);
  out->generation.fit_max_tokens = true;
  bool prewarm = false;
  fields.ReadBool("prompt_cache_options.prewarm", &prewarm);
  if (prewarm) out->generation.max_tokens = 0;
  bool continues = false;
  fields.ReadBool("continue_final_message", &continues);
  fields.ReadObject("metadata");  // It is only meant to be repeated.
  if (fields.error().has_value()) return fields.error();
  out->prompt.cache_marks = ReadCacheMarks(fields.body());
  const jinja::ValueList& messages = out->prompt.chat.messages.items();
  if (!messages.empty() && StringMember(messages.back(), "role") == "assistant" &&
      ArrayMember(messages.back(), "tool_calls").empty() && continues) {
    ContinueFinalMessage(fields, "continue_final_message", &out->prompt);
  } else if (ContinuesUnasked(fields, context, out->prompt.chat.messages)) {
    ContinueFinalMessage(fields, "input", &out->prompt);
  } else if (continues) {
    fields.Ignore("continue_final_message",
                  "the input does not end with the words of an assistant");
  }
  if (store && !out->generation.no_store) {
    if (context.keeps_model_name)
      stored = stored.With("model", Value::String(out->generation.model, false));
    // An input that is too large to print is still answered, with "store": false.
    if (const StatusOr<TracedText> text = CompactJson(stored); text.ok())
      out->generation.stored_json = text->bytes();
  }
  const StatusOr<TracedText> repeated =
      ResponseSettings(fields.body(), out->generation, out->prompt.truncates);
  if (!repeated.ok()) {
    return BadField("", "The response cannot repeat the request's fields: {}",
                    MessageOf(repeated.status()));
  }
  out->generation.repeated_json = repeated->bytes();
  out->generation.ignored = fields.Ignored();
  return std::nullopt;
}

}  // namespace kvasir
