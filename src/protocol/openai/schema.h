// Request bodies of the OpenAI API, with the extensions that vLLM's and llama-server's users know,
// as typed values. Every 400 that does not need the tokenized prompt is decided here.
//
// docs/api/CHAT.md lists the fields, their ranges and defaults. Unknown fields are named.
// protocol/field_table.h says which fields of other servers are refused.
// Thread: pure functions.
// Source: OpenAI API reference, "Create chat completion" and "Create completion".
#ifndef KVASIR_PROTOCOL_OPENAI_SCHEMA_H_
#define KVASIR_PROTOCOL_OPENAI_SCHEMA_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "protocol/chat_request.h"
#include "protocol/error.h"
#include "protocol/request_fields.h"

namespace kvasir {

inline constexpr uint32_t kMaxChoices = 128;
inline constexpr size_t kMaxPrompts = 256;
inline constexpr uint32_t kMaxTopLogprobs = 20;

struct CompletionRequest {
  GenerationParameters generation;
  std::vector<PromptInput> prompts;  // At least one.
  bool parse_special = true;         // Control tokens written in string prompts are control tokens.
  bool add_special = true;           // String prompts get BOS, if the model has it.
  bool truncates = false;            // A prompt that fills the context is cut, and not refused.
  std::string suffix;  // Not empty: each answer is the text between its prompt and this.
  // Set if a Go template may place the suffix: the request's, or else, if it is empty, the model's.
  std::optional<std::string> go_template;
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
std::optional<ApiError> ParseCompletionRequest(std::string_view body, const SchemaContext& context,
                                               CompletionRequest* out);
std::optional<ApiError> ParseTokenizeRequest(std::string_view body, const SchemaContext& context,
                                             TokenizeRequest* out);
std::optional<ApiError> ParseDetokenizeRequest(std::string_view body, const SchemaContext& context,
                                               DetokenizeRequest* out);
// The fields of a chat request that make its prompt; the others are ignored.
std::optional<ApiError> ParseApplyTemplateRequest(std::string_view body,
                                                  const SchemaContext& context, std::string* model,
                                                  ChatPromptInput* out);
// The same for a parsed body, or for other `messages` and `tools` than its own. An error goes into
// `fields`.
void ReadChatPrompt(RequestFields& fields, const SchemaContext& context, ChatPromptInput* out,
                    const jinja::Value* messages = nullptr, const jinja::Value* tools = nullptr);
// What the reply shows besides the answers. REQUIRES: `out->stream` has been read.
void ReadReplyOptions(RequestFields& fields, GenerationParameters* out);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_OPENAI_SCHEMA_H_
