// ChatRequest: what a client asks for, whichever protocol it speaks. Values.
//
// Messages and tools have the form that chat templates read (text/chat/chat_template.h).
#ifndef KVASIR_PROTOCOL_CHAT_REQUEST_H_
#define KVASIR_PROTOCOL_CHAT_REQUEST_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/stop_check.h"
#include "gguf/vector_keys.h"
#include "protocol/adjustments.h"
#include "protocol/ignored_field.h"
#include "protocol/open_question.h"
#include "protocol/sources.h"
#include "protocol/tool_forms.h"
#include "request/chat_images.h"
#include "request/sequence_options.h"
#include "text/chat/chat_template.h"
#include "text/chat/text_mark.h"
#include "text/grammar/grammar_cache.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

class ResponseHistory;
struct ChatQuotes;

// The images that a request names by URL (api/prompt/image_fetch.h).
struct FetchedImages {
  std::map<std::string, StatusOr<jinja::Value>, std::less<>> by_url;  // Each file is in base64.
  size_t bytes = 0;
};

// What the parsers need to know about the model.
struct SchemaContext {
  uint32_t vocab_size = 0;
  uint32_t embedding_size = 0;
  // Templates that do not know the role "developer" get "system" in its place.
  bool developer_is_system = true;
  bool sort_tools = false;
  GrammarCache* grammars = nullptr;            // May be nullptr.
  SamplingOptions sampling = UsualSampling();  // For fields that the request omits.
  std::optional<uint32_t> max_tokens = {};     // For requests that set no limit.
  const Tokenizer* tokenizer = nullptr;        // nullptr: fields cannot name tokens by their text.
  // Makes the check that ends long work for a request with this "timeout_s". May be empty.
  std::function<StopCheck(std::optional<double> timeout_s)> stop_check = {};
  ResponseHistory* history = nullptr;  // nullptr: no stored response was found.
  bool sees_images = false;
  const FetchedImages* fetched = nullptr;  // nullptr: nothing was fetched.
  bool truncates = false;                  // For requests without "truncation".
  bool only_counts = false;                // The request goes to /v1/messages/count_tokens.
  bool follows_ollama = false;             // Final answers are continued, and long texts are cut.
  bool is_limit_of_model = false;          // `max_tokens` is the model's, and not the operator's.
  bool keeps_model_name = false;  // A stored response notes it, because its reply names a document.
  bool has_parent = false;        // Another process loads and unloads the model.
  SamplingOptions ollama_sampling = {};  // In place of `sampling`, for Ollama's API.
  bool has_seed = false;                 // These two have one for requests without their own.
  std::vector<std::string> stops = {};   // For requests that have none.
  bool thinks = false;                   // The chat template has markers for reasoning.
  bool other_roles = false;              // As in ChatPromptInput.
  bool shows_documents = false;          // The chat template mentions that variable.
};

inline constexpr size_t kMaxNameBytes = 1024;
inline constexpr size_t kMaxStops = 256;
inline constexpr size_t kMaxStopBytes = 16384;  // The limit for all stop strings together.
inline constexpr double kMaxTimeoutSeconds = 86'400.0;

// How to generate and deliver answers. A protocol sets the members that it has fields for.
struct GenerationParameters {
  std::string model;                   // Empty: not named.
  std::optional<uint32_t> max_tokens;  // nullopt: the room left. 0: only read the prompt.
  bool fit_max_tokens = false;         // A max_tokens beyond the context is lowered, not refused.
  // Only so many of a prompt's last tokens are read. 0: all. -1: as many as leave room for the answer.
  int64_t truncate_prompt_tokens = 0;
  bool keeps_prompt_start = false;  // Its first tokens are read instead.
  SequenceOptions sequence;         // Without max_new_tokens, which needs the prompt's length.
  // Set if sequence.grammar is that of a JSON Schema.
  std::optional<jinja::Value> answer_schema;
  // Not empty: the grammar comes from this field of another protocol. It is ignored if it does not go
  // with the rest of the request.
  std::string foreign_format;
  bool seed_given = false;  // Otherwise the handler draws one.
  uint32_t choice_count = 1;
  bool want_logprobs = false;
  uint32_t top_logprobs = 0;
  std::optional<uint32_t> prompt_logprobs;  // The same for each token of the prompt.
  bool scores_prompt = false;               // The engine reports every position of the prompt.
  std::optional<Pooling> pooling;  // Each prompt gives a vector. REQUIRES: max_tokens is 0.
  bool echo = false;               // Answers begin with their prompt.
  bool return_tokens_as_token_ids = false;
  bool return_token_ids = false;
  bool stream = false;
  bool return_progress = false;  // A stream tells how much of the prompt has been read.
  bool include_usage = false;
  bool continuous_usage = false;  // In every event, not only in the last.
  bool explain = false;           // "kvasir": true.
  std::string user;
  std::string cache_salt;
  bool no_store = false;  // Neither finds cached KV nor leaves any that another request finds.
  int32_t priority = 0;
  bool flex = false;  // "service_tier": "flex".
  std::optional<double> timeout_s;
  std::string repeated_json;  // An object with the fields of the request that the reply repeats.
  std::string stored_json;    // What is stored with the reply. Empty: the reply is not stored.
  std::vector<IgnoredField> ignored;
  std::vector<IgnoredField> omitted;     // As in Adjustments.
  std::vector<IgnoredField> misspelled;  // Keywords of schemas. The reply always names them.
};

// Which of the tools an answer may call, and whether it must. The prompt shows all tools regardless.
struct ToolChoice {
  bool required = false;
  std::optional<std::vector<std::string>> allowed;  // Names. nullopt: every tool. Empty: none.
  std::optional<bool> parallel;
};

struct ChatPromptInput {
  ChatInput chat;  // Without a time. "content" is always a string, which may have marks of images.
  std::optional<std::tm> date;  // The template gets it in place of today.
  bool sees_images = false;     // Otherwise each image has become a note.
  ChatImages images;
  OpenQuestion question;
  bool guesses_charsets = false;  // While the reader is in a stored response from before 0.14.0.
  size_t image_bytes = 0;         // How much of the request's body is images, seen or not.
  const FetchedImages* fetched = nullptr;   // As in SchemaContext. Only for the protocol's reader.
  std::vector<std::string> unfetched_urls;  // Images that have become notes for lack of that.
  // By name, the tools that are defined where the history loads them, and not at the prompt's beginning.
  // The value is the client's definition, or none once a message shows it.
  std::map<std::string, jinja::Value, std::less<>> deferred_tools;
  jinja::ValueList callable_tools;  // chat.tools and the deferred ones.
  bool truncates = false;
  bool cuts_messages = false;  // If dropping turns is not enough, long messages lose their start.
  std::optional<uint32_t> answer_tokens;  // The request's limit, for which truncation leaves room.
  jinja::Value shown_messages;            // MakePrompt sets it: chat.messages after truncation.
  // The last item of the history that sets the format of later answers, or none.
  jinja::Value format_update = jinja::Value::None();
  ToolChoice tool_choice;
  bool quotes_untyped_numbers = false;  // As for AnswerParser.
  ToolAliases aliases;
  Adjustments adjustments;
  std::vector<TextMark> cache_marks;
  bool continue_final_message = false;
  // Set for a prompt that is no part of a chat. These tokens of earlier requests go before it.
  std::optional<std::vector<TokenId>> earlier_tokens;
  bool other_roles = false;  // The reader accepts any role, and MakePrompt asks the template.
  std::string go_template;   // The request's own, or empty.
  // MakePrompt sets these: the template if it is not the model's usual one, and that the messages
  // have the model's system text and examples.
  std::shared_ptr<const ChatTemplate> own_template;
  bool has_preset = false;
  // The text of a named prompt, once it is the first message. Truncation never cuts it.
  // `earlier_tokens` may have it instead.
  std::shared_ptr<const std::string> named_text;
  // MakePrompt sets these three for a library: the chosen document, the quotes, and those that it shows.
  std::string document;
  std::shared_ptr<const ChatQuotes> quotes;
  Sources sources;
  uint32_t max_quoted_tokens = UINT32_MAX;  // Quotes make the prompt no longer than this.
  const char* field = "messages";  // The request's field with the conversation, for errors.
};

struct ChatRequest {
  GenerationParameters generation;
  ChatPromptInput prompt;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_CHAT_REQUEST_H_
