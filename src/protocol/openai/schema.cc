#include "protocol/openai/schema.h"

#include <algorithm>
#include <utility>

#include "protocol/cache_marks.h"
#include "protocol/generation_fields.h"
#include "protocol/history_fields.h"
#include "protocol/openai/chat_messages.h"
#include "protocol/shared_fields.h"
#include "protocol/steady_prompt.h"

namespace kvasir {
namespace {

constexpr size_t kMaxFieldBytes = size_t{1} << 30;

void ReadChoiceCount(RequestFields& fields, GenerationParameters* out) {
  int64_t integer = 0;
  if (fields.ReadInteger("n", 1, kMaxChoices, &integer)) {
    out->choice_count = static_cast<uint32_t>(integer);
  }
  if (fields.ReadInteger("best_of", 0, kMaxChoices, &integer) && integer != 0 &&
      integer != int64_t{out->choice_count}) {
    fields.Fail(UnsupportedField("best_of", "choosing among more answers than 'n'"));
  }
}

// The fields that chat and plain completions have in common.
void ReadGeneration(RequestFields& fields, const FieldNames& names, const SchemaContext& context,
                    GenerationParameters* out) {
  ReadGenerationFields(fields, names, context, out);
  ReadReplyOptions(fields, out);
  ReadChoiceCount(fields, out);
}

// The APIs of DeepSeek and Mistral call the mark "prefix", those of Kimi and Qwen "partial".
bool ReadMarkAsBegun(RequestFields& fields, const jinja::Value& messages) {
  if (!messages.is(jinja::Kind::kSequence)) return false;  // An error is pending.
  const jinja::Value& last = messages.items().back();
  if (StringMember(last, "role") != "assistant") return false;
  bool is_marked = false;
  for (const char* name : {"prefix", "partial"}) {
    fields.Fail(
        CheckBoolMember(fmt::format("messages[{}]", messages.items().size() - 1), last, name));
    const jinja::Value* const mark = FindMember(last, name);
    is_marked |= mark != nullptr && IsTruthy(*mark);
  }
  return is_marked && ArrayMember(last, "tool_calls").empty();
}

// vLLM's field for retrieved documents, which Transformers gives to the template.
void ReadTemplateDocuments(RequestFields& fields, const SchemaContext& context, ChatInput* chat) {
  const jinja::Value* const documents =
      fields.IsOff("documents") ? nullptr : fields.ReadArray("documents");
  if (documents == nullptr) return;
  if (!context.shows_documents) {
    ApiError error = BadField(
        "documents",
        "This model's chat template does not show 'documents'; put their text in a message");
    error.code = "unsupported_parameter";
    return fields.Fail(error);
  }
  if (!chat->variables.is(jinja::Kind::kDict)) chat->variables = jinja::Value::Dict({});
  chat->variables = chat->variables.With("documents", *documents);
}

}  // namespace

void ReadChatPrompt(RequestFields& fields, const SchemaContext& context, ChatPromptInput* out,
                    const jinja::Value* messages, const jinja::Value* tools) {
  ChatInput& chat = out->chat;
  out->sees_images = context.sees_images;
  out->fetched = context.fetched;
  out->other_roles |= context.other_roles;
  ReadDeferredTools(fields.body(), out);
  const bool is_openais = messages == nullptr;
  if (is_openais) messages = fields.ReadArray("messages");
  if (messages == nullptr) {
    return fields.Fail(BadField("messages", "'messages' is missing; an array is expected"));
  }
  fields.Fail(NormalizeMessages(*messages, context.developer_is_system, out));
  if (tools == nullptr) tools = fields.ReadArray("tools");
  if (tools != nullptr) fields.Fail(ReadChatTools(*tools, out));
  ReadToolChoice(fields, out);
  ReadTemplateVariables(fields, out);
  fields.ReadBool("add_special_tokens", &chat.adds_bos);
  if (is_openais) ReadTemplateDocuments(fields, context, &chat);
  ReadHistoryFields(fields, context, out);
  // A proxy may pass on "defer_loading" and drop the references, which this protocol does not have.
  std::erase_if(out->deferred_tools,
                [](const auto& tool) { return !tool.second.is(jinja::Kind::kNone); });
  if (!fields.error().has_value()) SteadyPrompt(context.sort_tools, out);
  out->cache_marks = ReadCacheMarks(fields.body());
  bool continues = false;
  fields.ReadBool("continue_final_message", &continues);
  const bool given = fields.ReadBool("add_generation_prompt", &chat.add_generation_prompt);
  const bool is_marked = ReadMarkAsBegun(fields, chat.messages);
  if (!continues && (is_marked || ContinuesUnasked(fields, context, chat.messages))) {
    return ContinueFinalMessage(fields, "messages", out);
  }
  if (!continues) return;
  if (given && chat.add_generation_prompt) {
    fields.Fail(
        BadField("continue_final_message",
                 "'continue_final_message' and 'add_generation_prompt' exclude each other"));
  }
  ContinueFinalMessage(fields, "continue_final_message", out);
}

std::optional<ApiError> ParseChatRequest(std::string_view body, const SchemaContext& context,
                                         ChatRequest* out) {
  RequestFields fields(body, "chat");
  // The table lets an empty object pass, but this one asks for a search with default options.
  const jinja::Value* const search = fields.ReadValue("web_search_options");
  if (search != nullptr && search->is(jinja::Kind::kDict))
    fields.Fail(UnsupportedField("web_search_options", "web search"));
  ReadGeneration(fields, {.newer_max_tokens = "max_completion_tokens"}, context, &out->generation);
  out->generation.fit_max_tokens = true;
  ReadChatPrompt(fields, context, &out->prompt);
  fields.ReadBool("logprobs", &out->generation.want_logprobs);
  int64_t top = 0;
  if (fields.ReadInteger("top_logprobs", 0, kMaxTopLogprobs, &top)) {
    out->generation.top_logprobs = static_cast<uint32_t>(top);
    if (top > 0 && !out->generation.want_logprobs) {
      fields.Fail(BadField("top_logprobs", "'top_logprobs' needs \"logprobs\": true"));
    }
  }
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

std::optional<ApiError> ParseCompletionRequest(std::string_view body, const SchemaContext& context,
                                               CompletionRequest* out) {
  RequestFields fields(body, "completions");
  ReadGeneration(fields, {.least_max_tokens = 0}, context, &out->generation);
  if (!fields.ReadPrompts("prompt", context.vocab_size, kMaxPrompts, &out->prompts)) {
    fields.Fail(BadField("prompt", "'prompt' is missing"));
  }
  int64_t top = 0;
  if (fields.ReadInteger("logprobs", 0, kMaxTopLogprobs, &top)) {
    out->generation.want_logprobs = true;
    out->generation.top_logprobs = static_cast<uint32_t>(top);
  }
  fields.ReadBool("echo", &out->generation.echo);
  if (out->generation.echo && out->generation.want_logprobs) out->generation.scores_prompt = true;
  if (!fields.IsOff("suffix") && fields.ReadString("suffix", kMaxFieldBytes, &out->suffix)) {
    out->parse_special = false;  // The code that is edited may spell the marks.
    if (out->generation.echo)
      fields.Fail(BadField("echo", "'echo' and 'suffix' exclude each other"));
  }
  fields.ReadBool("parse_special", &out->parse_special);
  fields.ReadBool("add_special_tokens", &out->add_special);
  // A template takes only text, and keeps it as text.
  const bool is_text = std::ranges::none_of(out->prompts, &PromptInput::is_tokens);
  if (!out->suffix.empty() && is_text && !out->parse_special) out->go_template.emplace();
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

std::optional<ApiError> ParseTokenizeRequest(std::string_view body, const SchemaContext& context,
                                             TokenizeRequest* out) {
  RequestFields fields(body, "prompt");
  fields.ReadString("model", kMaxNameBytes, &out->model);
  if (fields.Has("messages") && (fields.Has("content") || fields.Has("prompt"))) {
    fields.Fail(BadField("messages", "'messages' and a text exclude each other"));
  }
  // llama-server's form, or vLLM's, each with its own default.
  if (fields.ReadString("content", kMaxFieldBytes, &out->text)) {
    out->add_special = false;
  } else if (fields.ReadString("prompt", kMaxFieldBytes, &out->text)) {
    out->add_special = true;
  } else if (fields.Has("messages")) {
    ReadChatPrompt(fields, context, &out->chat.emplace());
  } else {
    fields.Fail(BadField("content", "'content' is missing; a string is expected"));
  }
  fields.ReadBool("add_special", &out->add_special);
  fields.ReadBool("add_special_tokens", &out->add_special);
  fields.ReadBool("parse_special", &out->parse_special);
  fields.ReadBool("with_pieces", &out->with_pieces);
  return fields.error();
}

std::optional<ApiError> ParseDetokenizeRequest(std::string_view body, const SchemaContext& context,
                                               DetokenizeRequest* out) {
  RequestFields fields(body);
  fields.ReadString("model", kMaxNameBytes, &out->model);
  if (!fields.ReadTokens("tokens", context.vocab_size, &out->tokens)) {
    fields.Fail(BadField("tokens", "'tokens' is missing; an array of token ids is expected"));
  }
  return fields.error();
}

std::optional<ApiError> ParseApplyTemplateRequest(std::string_view body,
                                                  const SchemaContext& context, std::string* model,
                                                  ChatPromptInput* out) {
  RequestFields fields(body, "prompt");
  fields.ReadString("model", kMaxNameBytes, model);
  ReadChatPrompt(fields, context, out);
  return fields.error();
}

void ReadReplyOptions(RequestFields& fields, GenerationParameters* out) {
  fields.ReadBool("stream_options.include_usage", &out->include_usage);
  fields.ReadBool("stream_options.continuous_usage_stats", &out->continuous_usage);
  if (fields.Has("stream_options") && !out->stream) {
    fields.Fail(
        BadField("stream_options", "'stream_options' is only allowed with \"stream\": true"));
  }
  fields.ReadBool("return_tokens_as_token_ids", &out->return_tokens_as_token_ids);
  fields.ReadBool("return_token_ids", &out->return_token_ids);
  fields.ReadBool("kvasir", &out->explain);
  int64_t top = 0;
  if (!fields.ReadInteger("prompt_logprobs", 0, kMaxTopLogprobs, &top)) return;
  out->prompt_logprobs = static_cast<uint32_t>(top);
  out->scores_prompt = true;
  if (out->stream) fields.Fail(BadField("prompt_logprobs", "'prompt_logprobs' cannot be streamed"));
}

}  // namespace kvasir
