// ServedModel: the API's view of a loaded model and its engine: how to make prompts for it, and
// where to send them.
//
// Made once by the program when loading is over; immutable from then on, so any thread may use it.
#ifndef KVASIR_API_SERVED_MODEL_H_
#define KVASIR_API_SERVED_MODEL_H_

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "engine/loading/text_model.h"
#include "engine/prompts/prompt_of_chat.h"
#include "engine/request_engine.h"
#include "engine/scheduler/step_cost.h"
#include "kv/block_hash.h"
#include "library/prompt_folder.h"
#include "protocol/chat_request.h"
#include "protocol/error.h"
#include "request/adapter.h"
#include "request/relevance_head.h"
#include "store/root_owners.h"
#include "text/chat/answer_parser.h"
#include "text/chat/chat_template.h"

namespace kvasir {

class Engine;
class PrometheusText;
class MediaFetcher;
class NextTurns;

// By EncoderKind: the "task" in GET /v1/models, and the route for it.
inline constexpr const char* kEncoderTasks[] = {"embed", "rerank", "classify"};
inline constexpr const char* kEncoderPaths[] = {"/v1/embeddings", "/v1/rerank", "/classify"};

struct ServedModel {
  const TextModel* text = nullptr;
  std::optional<ChatTemplate> chat_template;  // nullopt: chat is refused.
  // A Go template for requests that `chat_template` cannot serve (prompt/request_template.h), or null.
  std::shared_ptr<const ChatTemplate> spare_template;
  jinja::Value examples;           // Messages that begin every chat, or undefined.
  bool takes_other_roles = false;  // In every protocol, and wherever its template writes them.
  StatusOr<RelevanceHead> relevance = InvalidArgument("it is no reranker");
  StatusOr<DecisionHead> decisions = InvalidArgument("it is no chat model");
  std::span<const Adapter> adapters;  // By id.
  // The same model with an adapter's tokenizer, template and sampling, by Adapter::text_digest.
  std::map<std::string, std::shared_ptr<const ServedModel>> adapted;
  RequestEngine* request_engine = nullptr;
  Engine* engine = nullptr;  // The same object, for the handlers in api/cache. Null for an encoder.
  const TextEncoderSettings* encoder = nullptr;  // Null for a decoder.
  NextTurns* next_turns = nullptr;               // Null: the server does not read ahead.
  MediaFetcher* media = nullptr;                 // Null: the server fetches no images.
  const Clock* clock = nullptr;                  // The engine's; deadlines are on it.
  std::string device, device_reason;             // As in DeviceChoice.
  std::string draft_name;                        // Empty without a draft model.
  std::function<void(PrometheusText*)> append_stage_metrics;  // Empty without stages.
  // The name of the empty prefix for a salt. Requests share KV only if this name is the same.
  RootOfSalt root;
  std::vector<RootOfSalt> other_kv_types;  // The same for the KV types that are not in use.
  std::shared_ptr<RootOwners> owners = std::make_shared<RootOwners>();  // Shared with the stores.
  // The engine does not use these, but they may have KV of earlier runs, which a clear must reach.
  std::vector<BlockStore*> unused_stores;
  std::string home_of_prompts;   // Has their PromptFolders; empty if there is none.
  StoredPrompts stored_prompts;  // Those that it had at the start.
  uint32_t vocab_size = 0;       // Rows of logits.
  uint32_t embedding_size = 0;   // Numbers in a hidden state.
  uint32_t context_tokens = 0;
  // The model's own context, if the KV memory is too small for a sequence of that length; else 0.
  uint32_t unlimited_context_tokens = 0;
  uint32_t block_tokens = 0;
  StepCost::Options cost;                             // For the estimate of saved time.
  SamplingOptions sampling = UsualSampling();         // For what a request does not say.
  std::optional<uint32_t> max_tokens;                 // For requests that set no limit.
  bool is_limit_of_model = false;                     // As in SchemaContext.
  SamplingOptions ollama_sampling = UsualSampling();  // These three are as in SchemaContext.
  bool has_seed = false;
  std::vector<std::string> stops;
  std::string system;       // For chats that do not begin with a system message.
  std::string card;         // As server/model_card.h makes it.
  bool sort_tools = false;  // Prompts list the tools by name.
  bool truncates = false;   // For requests without "truncation".
  std::string fingerprint;  // Identifies build and model; changes whenever answers may change.
  // Servers share KV only if these two are equal: a digest of the stores' key, and the addresses of the
  // remote store. Both may be empty.
  std::string store_key;
  std::string remote_store;
  std::shared_ptr<GrammarCache> grammars = std::make_shared<GrammarCache>();
  std::shared_ptr<KnownImages> known_images = std::make_shared<KnownImages>();

  // The model with this adapter's tokenizer, template and sampling. `adapter` may be null.
  const ServedModel& ViewOf(const Adapter* adapter) const {
    const auto found = adapted.find(adapter != nullptr ? adapter->text_digest : "");
    return found != adapted.end() ? *found->second : *this;
  }
  RequestEngine& any_engine() const { return *request_engine; }
  bool sees_images() const {
    return chat_template.has_value() &&
           ShowsImages(spare_template != nullptr ? *spare_template : *chat_template,
                       text->images());
  }
  // REQUIRES: MakePrompt has succeeded for `input`.
  const ChatTemplate& TemplateOf(const ChatPromptInput& input) const {
    return input.own_template != nullptr ? *input.own_template : *chat_template;
  }
  SchemaContext schema_context() const;
  // To how many tokens a prompt without an answer is cut; nullopt if the request cuts none.
  std::optional<uint32_t> TruncatedLength(const GenerationParameters& parameters) const {
    const int64_t count = parameters.truncate_prompt_tokens;
    if (count == 0) return std::nullopt;
    return count < 0 ? context_tokens : std::min(static_cast<uint32_t>(count), context_tokens);
  }
  // ContextLengthExceeded for this model. The message says so if the KV memory sets the limit.
  ApiError TooLong(uint64_t prompt_tokens, uint64_t completion_tokens, std::string_view where,
                   bool at_least = false) const;
};

// Fills `out` with how to read the answer to such a prompt. Sets the grammar of the whole answer
// and the tracker of its thoughts in `parameters`. `unenforced_count` is as for MakeCallGrammar.
std::optional<ApiError> PrepareAnswer(const ServedModel& model, const ChatPromptInput& input,
                                      const RenderedChat& chat, GenerationParameters* parameters,
                                      AnswerParser::Options* out, Adjustments* adjustments,
                                      size_t* unenforced_count);

// 400, about `field`, if the model cannot fill in the middle.
std::optional<ApiError> CheckInfill(const ServedModel& model, std::string_view field);
// Makes the answer stop where the middle ends. REQUIRES: the model passes CheckInfill.
void AddInfillEnds(const ServedModel& model, SequenceOptions* sequence);

// Applies "truncate_prompt_tokens", and returns whether that drops tokens. The first token stays if the
// model needs it before every text. An image that would be cut goes as a whole.
bool TruncatePrompt(const ServedModel& model, const GenerationParameters& parameters,
                    Prompt* prompt);

// Control tokens in the text count as the text that they spell.
uint32_t CountTextTokens(const Tokenizer& tokenizer, std::string_view text);

// 400 when a text is so long that it exceeds the context whatever its tokens are.
std::optional<ApiError> CheckTextLength(const ServedModel& model, std::string_view text,
                                        std::optional<uint32_t> max_tokens, std::string_view where);

}  // namespace kvasir

#endif  // KVASIR_API_SERVED_MODEL_H_
