#include "protocol/ollama/schema.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/strings.h"
#include "protocol/generation_fields.h"
#include "protocol/ollama/keep_alive.h"

namespace kvasir {
namespace {

constexpr size_t kMaxOllamaEmbeddingInputs = 32768;

// A parent has applied the field. At other servers it counts as ignored.
void AcceptKeepAlive(RequestFields& fields, const SchemaContext& context) {
  const jinja::Value* const time = FindMember(fields.body(), "keep_alive");
  if (time == nullptr || !context.has_parent) return;
  const bool is_scalar = time->is_number() || time->is(jinja::Kind::kString);
  if (is_scalar && ParseKeepAlive(jinja::ToText(*time).view()).has_value())
    return fields.Accept("keep_alive");
  fields.Ignore("keep_alive", R"(it is no number of seconds, and no duration such as "10m")");
}

void RequireOllamaModel(RequestFields& fields, const GenerationParameters& parameters) {
  if (!parameters.model.empty()) return;
  fields.Fail(BadField("model", "'model' is missing; GET /api/tags lists the names"));
}

// Reads the members of "options".
void ReadOllamaOptions(RequestFields& fields, const SchemaContext& context,
                       GenerationParameters* out) {
  SchemaContext defaults = context;
  if (const jinja::Value* const limit = fields.ReadValue("num_predict")) {
    if (!limit->is(jinja::Kind::kInt) && !limit->is(jinja::Kind::kFloat))
      return fields.Fail(BadField("num_predict", "'num_predict' must be a number; -1 is no limit"));
    const double count = limit->as_double();
    if (count >= 1) out->max_tokens = static_cast<uint32_t>(std::min<double>(count, INT32_MAX));
    if (context.is_limit_of_model) defaults.max_tokens.reset();
  }
  out->fit_max_tokens = true;
  out->sequence.sampling = context.ollama_sampling;
  ReadSamplingFields(fields, defaults, out);
}

void ReadOllamaGeneration(RequestFields& fields, const SchemaContext& context,
                          GenerationParameters* out) {
  out->stream = true;
  ReadDelivery(fields, {}, out);
  RequireOllamaModel(fields, *out);
  AcceptKeepAlive(fields, context);
  fields.ReadBool("kvasir", &out->explain);
  fields.ReadBool("return_progress", &out->return_progress);
  fields.Inside("options", [&] { ReadOllamaOptions(fields, context, out); });
  ReadAnswerGrammar(fields, FormatField::kFormat, context, out);
  fields.ReadBool("logprobs", &out->want_logprobs);
  int64_t top = 0;
  if (fields.ReadInteger("top_logprobs", 0, kMaxTopLogprobs, &top) && out->want_logprobs) {
    out->top_logprobs = static_cast<uint32_t>(top);
  }
}

void ReadOllamaThink(RequestFields& fields, const SchemaContext& context, Effort* out) {
  bool thinks = true;
  if (std::string word; fields.IsString("think")) {
    fields.ReadString("think", kMaxNameBytes, &word);
    const auto* const level = std::find(kEffortLevels.begin() + 1, kEffortLevels.end(), word);
    if (level == kEffortLevels.end()) {
      return fields.Fail(BadField(
          "think", R"('think' is '{}', must be true, false, "low", "medium", "high" or "max")",
          word));
    }
    out->level = level - kEffortLevels.begin();
  } else if (!fields.ReadBool("think", &thinks)) {
    return;
  }
  out->thinks = thinks;
  // Clients look for these words, and then ask again without the field.
  if (thinks && !context.thinks)
    fields.Fail(BadField("think", "This model does not support thinking; leave 'think' out"));
}

// Each request parses and probes its template anew.
constexpr size_t kMaxGoTemplateBytes = 64 << 10;

// Results without ids are paired with their calls by order (text/chat/history_fit.h).
jinja::Value MessageFromOllama(jinja::Value message) {
  if (!message.is(jinja::Kind::kDict)) return message;
  if (const std::string_view role = StringMember(message, "role"); !role.empty())
    message = message.With("role", UntrustedString(LowerCase(role)));
  if (FindMember(message, "content") == nullptr)
    message = message.With("content", UntrustedString(""));
  if (const std::string_view name = StringMember(message, "tool_name"); !name.empty())
    message = message.With("name", UntrustedString(name));
  return WithoutMember(message, "tool_name");
}

// Gives `object` the type `usual`, if its own is empty or differs only in the case of letters.
jinja::Value WithUsualType(const jinja::Value& object, std::string_view usual) {
  const std::string type = LowerCase(StringMember(object, "type"));
  return type.empty() || type == usual ? object.With("type", UntrustedString(usual)) : object;
}

// Ollama checks neither type, so its clients write "Function", or "" for the parameters.
jinja::Value ToolFromOllama(jinja::Value tool) {
  if (!tool.is(jinja::Kind::kDict)) return tool;
  tool = WithUsualType(tool, "function");
  const jinja::Value* const function = FindMember(tool, "function");
  const jinja::Value* const schema =
      function == nullptr ? nullptr : FindMember(*function, "parameters");
  const jinja::Value* const type = schema == nullptr ? nullptr : FindMember(*schema, "type");
  if (type == nullptr || !type->is(jinja::Kind::kString)) return tool;
  return tool.With("function", function->With("parameters", WithUsualType(*schema, "object")));
}

// Reads the rest of a request that goes through the chat template.
std::optional<ApiError> ReadOllamaChat(RequestFields& fields, const SchemaContext& context,
                                       jinja::ValueList messages, jinja::ValueList tools,
                                       ChatRequest* out) {
  ReadOllamaGeneration(fields, context, &out->generation);
  const jinja::Value history = jinja::Value::Sequence(std::move(messages));
  const jinja::Value functions = jinja::Value::Sequence(std::move(tools));
  ReadChatPrompt(fields, context, &out->prompt, &history, &functions);
  ReadOllamaThink(fields, context, &out->prompt.chat.effort);
  out->prompt.truncates = true;
  fields.ReadBool("truncate", &out->prompt.truncates);
  out->prompt.cuts_messages = out->prompt.truncates;
  out->prompt.answer_tokens = 1;  // "num_predict" reserves nothing.
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

}  // namespace

std::optional<ApiError> ParseOllamaChat(std::string_view body, const SchemaContext& context,
                                        ChatRequest* out) {
  RequestFields fields(body, "ollama_chat");
  jinja::ValueList messages, tools;
  if (const jinja::Value* const given = fields.ReadArray("messages")) {
    for (const jinja::Value& item : given->items()) messages.push_back(MessageFromOllama(item));
  }
  if (const jinja::Value* const given = fields.ReadArray("tools")) {
    for (const jinja::Value& item : given->items()) tools.push_back(ToolFromOllama(item));
  }
  out->prompt.other_roles = true;
  // Ollama's package for Python drops `anyOf`, and so the type of every optional parameter.
  out->prompt.quotes_untyped_numbers = true;
  return ReadOllamaChat(fields, context, std::move(messages), std::move(tools), out);
}

std::optional<ApiError> ParseOllamaGenerate(std::string_view body, const SchemaContext& context,
                                            ChatRequest* out) {
  RequestFields fields(body, "ollama_generate");
  jinja::ValueList messages;
  for (const auto& [field, role] : {std::pair("system", "system"), std::pair("prompt", "user")}) {
    std::string text;
    fields.ReadString(field, Tokenizer::kMaxTextBytes, &text);
    if (text.empty() && std::string_view(role) == "system") continue;
    messages.push_back(
        jinja::Value::Dict({{"role", UntrustedString(role)}, {"content", UntrustedString(text)}}));
  }
  if (const jinja::Value* const images = fields.ReadArray("images"))
    messages.back() = messages.back().With("images", *images);
  fields.ReadTokens("context", context.vocab_size, &out->prompt.earlier_tokens.emplace());
  bool is_raw = false;  // Only its type is checked here.
  fields.ReadBool("raw", &is_raw);
  fields.Accept("suffix");
  fields.ReadString("template", kMaxGoTemplateBytes, &out->prompt.go_template);
  out->prompt.field = "prompt";
  return ReadOllamaChat(fields, context, std::move(messages), {}, out);
}

std::optional<ApiError> ParseOllamaCompletion(std::string_view body, const SchemaContext& context,
                                              CompletionRequest* out) {
  RequestFields fields(body, "ollama_generate");
  ReadOllamaGeneration(fields, context, &out->generation);
  fields.ReadString("prompt", Tokenizer::kMaxTextBytes, &out->prompts.emplace_back().text);
  fields.ReadString("suffix", Tokenizer::kMaxTextBytes, &out->suffix);
  out->parse_special = out->suffix.empty();  // The code that is edited may spell the marks.
  bool is_raw = false;
  fields.ReadBool("raw", &is_raw);
  out->truncates = true;
  fields.ReadBool("truncate", &out->truncates);
  for (const char* name : {"system", "context", "images"}) {
    if (fields.IsOff(name)) continue;
    if (!is_raw && std::string_view(name) == "system") {
      fields.Ignore(name, "a prompt with a suffix has no system text");
      continue;
    }
    fields.Fail(
        BadField(name, "'{}' and '{}' exclude each other", name, is_raw ? "raw" : "suffix"));
  }
  if (!is_raw) {
    fields.ReadString("template", kMaxGoTemplateBytes, &out->go_template.emplace());
  } else if (!fields.IsOff("template")) {
    fields.Fail(BadField("template", "'template' and 'raw' exclude each other"));
  }
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

std::optional<ApiError> ParseOllamaEmbedding(std::string_view body, const SchemaContext& context,
                                             bool is_single, EmbeddingRequest* out) {
  RequestFields fields(body, is_single ? "ollama_embeddings" : "ollama_embed");
  ReadDelivery(fields, {}, &out->generation);
  RequireOllamaModel(fields, out->generation);
  AcceptKeepAlive(fields, context);
  out->generation.stream = false;
  out->form.normalizes = !is_single;
  bool cuts = true;
  fields.ReadBool("truncate", &cuts);
  out->texts.cuts = cuts;
  const size_t max_count = is_single ? 1 : kMaxOllamaEmbeddingInputs;
  const char* const input = is_single ? "prompt" : "input";
  if (!fields.IsOff(input)) fields.ReadPrompts(input, INT32_MAX, max_count, &out->inputs);
  out->form.has_parts = out->inputs.size() > kMaxEmbeddingInputs;
  if (std::ranges::any_of(out->inputs, &PromptInput::is_tokens))
    fields.Fail(BadField(input, "'{}' must be text; /v1/embeddings takes token ids", input));
  int64_t dimensions = 0;
  fields.ReadInteger("dimensions", INT32_MIN, INT32_MAX, &dimensions);
  out->form.dimensions =
      static_cast<uint32_t>(std::clamp<int64_t>(dimensions, 0, context.embedding_size));
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

StatusOr<GenerationParameters> ReadOllamaParameters(std::string_view parameters,
                                                    const SamplingOptions& recommended) {
  SchemaContext context;
  SamplingOptions& sampling = context.ollama_sampling;
  sampling = recommended;
  if (sampling.top_p == UsualSampling().top_p && sampling.min_p == UsualSampling().min_p) {
    sampling.top_p = 0.9f;
    sampling.min_p = 0.0f;
  }
  if (sampling.repeat_last_n == kAllTokensSoFar) sampling.repeat_last_n = 64;
  RequestFields fields(parameters.empty() ? "{}" : parameters);
  GenerationParameters defaults;
  ReadOllamaOptions(fields, context, &defaults);
  if (const auto& error = fields.error()) {
    return InvalidArgument("parameters: {}; correct the Modelfile, and run `ollama create`",
                           error->message);
  }
  return defaults;
}

}  // namespace kvasir
