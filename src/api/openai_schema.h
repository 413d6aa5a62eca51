// Request bodies of the OpenAI API, with the extensions that vLLM's and llama-server's users know,
// as typed values. Every 400 that does not need the tokenized prompt is decided here.
//
// docs/HTTP_API.md lists the fields, their ranges and defaults. Unknown fields are ignored; fields
// that are known elsewhere and would change the answer but are not supported are refused by name.
// Thread: pure functions.
// Source: OpenAI API reference, "Create chat completion" and "Create completion".
#ifndef KVASIR_API_OPENAI_SCHEMA_H_
#define KVASIR_API_OPENAI_SCHEMA_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/embedding_reply.h"
#include "api/error.h"
#include "api/request_fields.h"
#include "engine/sequence.h"
#include "text/chat/chat_template.h"
#include "text/grammar/grammar_cache.h"

namespace kvasir {

// What the parsers need to know about the model.
struct SchemaContext {
  uint32_t vocab_size = 0;
  uint32_t embedding_size = 0;
  // Templates that do not know the role "developer" get "system" in its place.
  bool developer_is_system = true;
  GrammarCache* grammars = nullptr;  // May be nullptr.
  SamplingDefaults sampling = {};    // For fields that the request omits.
};

inline constexpr uint32_t kMaxChoices = 128;
inline constexpr size_t kMaxPrompts = 256;
inline constexpr size_t kMaxStops = 16;
inline constexpr size_t kMaxStopBytes = 4096;  // The limit for all stop strings together.
inline constexpr uint32_t kMaxTopLogprobs = 20;
inline constexpr double kMaxTimeoutSeconds = 86'400.0;

// What chat and plain completions have in common.
struct GenerationParameters {
  std::string model;                   // Empty: not named.
  std::optional<uint32_t> max_tokens;  // nullopt: the room left. 0 only for completions.
  SequenceOptions sequence;            // Without max_new_tokens, which needs the prompt's length.
  // Set if sequence.grammar is that of a JSON Schema.
  std::optional<jinja::Value> answer_schema;
  bool seed_given = false;  // Otherwise the handler draws one.
  uint32_t choice_count = 1;
  bool want_logprobs = false;
  uint32_t top_logprobs = 0;
  std::optional<uint32_t> prompt_logprobs;  // The same for each token of the prompt.
  bool return_tokens_as_token_ids = false;
  bool return_token_ids = false;
  bool stream = false;
  bool include_usage = false;
  bool continuous_usage = false;  // In every event, not only in the last.
  bool explain = false;           // "kvasir": true.
  std::string user;
  std::string cache_salt;
  bool no_store = false;  // Neither finds cached KV nor leaves any that another request finds.
  int32_t priority = 0;
  std::optional<double> timeout_s;
};

// Which of the tools an answer may call, and whether it must.
struct ToolChoice {
  bool required = false;
  std::string only;  // Empty: any tool.
  std::optional<bool> parallel;
};

struct ChatPromptInput {
  ChatInput chat;  // Without a time. "content" is always a string.
  ToolChoice tool_choice;
  bool continue_final_message = false;
};

struct ChatRequest {
  GenerationParameters generation;
  ChatPromptInput prompt;
};

struct CompletionRequest {
  GenerationParameters generation;
  std::vector<PromptInput> prompts;  // At least one.
  bool parse_special = true;         // Control tokens written in string prompts are control tokens.
  bool echo = false;
};

struct EmbeddingRequest {
  GenerationParameters generation;
  std::vector<PromptInput> inputs;  // At least one.
  EmbeddingForm form;
};

struct TokenizeRequest {
  std::string model;
  std::string text;
  std::optional<ChatPromptInput> chat;  // In place of the text.
  bool add_special = false;             // BOS in front, if the model has it.
  bool parse_special = true;
  bool with_pieces = false;
};

struct DetokenizeRequest {
  std::string model;
  std::vector<TokenId> tokens;
};

// Each function returns an error, or fills `out` and returns nullopt.
std::optional<ApiError> ParseChatRequest(std::string_view body, const SchemaContext& context,
                                         ChatRequest* out);
std::optional<ApiError> ParseChatRequest(jinja::Value body, const SchemaContext& context,
                                         ChatRequest* out);  // REQUIRES: a JSON object.
std::optional<ApiError> ParseCompletionRequest(std::string_view body, const SchemaContext& context,
                                               CompletionRequest* out);
std::optional<ApiError> ParseTokenizeRequest(std::string_view body, const SchemaContext& context,
                                             TokenizeRequest* out);
std::optional<ApiError> ParseDetokenizeRequest(std::string_view body, const SchemaContext& context,
                                               DetokenizeRequest* out);
std::optional<ApiError> ParseEmbeddingRequest(std::string_view body, const SchemaContext& context,
                                              EmbeddingRequest* out);
// The fields of a chat request that make its prompt; the others are ignored.
std::optional<ApiError> ParseApplyTemplateRequest(std::string_view body,
                                                  const SchemaContext& context, std::string* model,
                                                  ChatPromptInput* out);

}  // namespace kvasir

#endif  // KVASIR_API_OPENAI_SCHEMA_H_
