// Chats in any protocol: the route's protocol reads the request and writes the reply.
#include <algorithm>
#include <ctime>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "api/adapter_choice.h"
#include "api/cache/next_turns.h"
#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "api/prompt/make_prompt.h"
#include "api/prompt/named_start.h"
#include "api/prompt/shared_start.h"
#include "engine/prompts/truncation.h"
#include "text/chat/members.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

// How many of the earlier tokens cover the text of the call's named prompt; 0 unless they begin with it.
size_t CountEarlierNamedTokens(const ApiCall& call, const ChatPromptInput& input) {
  if (call.named_prompt == nullptr || call.documents != nullptr ||
      !input.earlier_tokens.has_value())
    return 0;
  const std::vector<TokenId>& earlier = *input.earlier_tokens;
  const std::vector<TokenId> start =
      StartOfNamedPrompt(*call.model, call.named_prompt->text, call.local_time)
          .value_or(Prompt())
          .tokens;
  if (start.empty() || std::ranges::mismatch(start, earlier).in1 != start.end()) return 0;
  return start.size() +
         call.model->block_tokens;  // The start ends within a block of the text's end.
}

// If they leave no room for the answer, the older half of the earlier tokens goes, apart from the first
// `kept_count`. The client returns the rest with its next request, whose KV is then found again.
void PrependEarlierTokens(const ServedModel& model, ChatPromptInput& input, size_t kept_count,
                          Prompt* prompt) {
  if (!input.earlier_tokens.has_value() || input.earlier_tokens->empty()) return;
  std::vector<TokenId>& tokens = prompt->tokens;
  const std::optional<TokenId> bos = model.text->tokenizer().bos();
  const bool has_bos =
      model.text->tokenizer().adds_bos() && !tokens.empty() && tokens.front() == bos;
  std::span<const TokenId> earlier = *input.earlier_tokens;
  if (has_bos && earlier.front() == bos) earlier = earlier.subspan(1);
  const std::span<const TokenId> kept = earlier.first(std::min(kept_count, earlier.size()));
  earlier = earlier.subspan(kept.size());
  const size_t needed =
      kept.size() + tokens.size() + RoomForAnswer(model.context_tokens, std::nullopt);
  const size_t given = earlier.size();
  const bool cuts = input.truncates && kept.size() + given + tokens.size() >= model.context_tokens;
  while (cuts && !earlier.empty() && earlier.size() + needed > model.context_tokens)
    earlier = earlier.last(earlier.size() / 2);
  if (earlier.size() < given) {
    input.adjustments.Omit(Adjustments::kTruncated, "context",
                           "Truncation dropped the oldest tokens to fit the context");
  }
  for (const std::span<const TokenId> part : {earlier, kept}) {
    tokens.insert(tokens.begin() + (has_bos ? 1 : 0), part.begin(), part.end());
    for (PromptImage& image : prompt->images) image.offset += static_cast<uint32_t>(part.size());
  }
  prompt->places = {};
}

std::optional<ApiError> ReadChat(const ApiCall& call, ChatRequest* request) {
  if (auto error = call.route.protocol->read(call.TakeBody(), call.schema_context(), request))
    return error;
  // Libraries also get structured output from a call that they force.
  if (request->generation.sequence.grammar != nullptr || request->prompt.tool_choice.required)
    request->prompt.question.IncludeUnanswered();
  return call.CheckModelName(request->generation.model);
}

// A longer prompt fails because of "min_tokens" or "truncate_prompt_tokens".
uint32_t MaxPromptTokens(const ServedModel& model, const GenerationParameters& parameters) {
  const int64_t room = int64_t{model.context_tokens} - parameters.sequence.min_new_tokens;
  const int64_t kept = parameters.truncate_prompt_tokens;
  return static_cast<uint32_t>(std::max<int64_t>(kept > 0 ? std::min(kept, room) : room, 0));
}

// Adds the model's system text and examples to the request's messages, and makes the prompt.
std::optional<ApiError> RenderRequest(const ApiCall& call, PromptUse use, ChatRequest* request,
                                      RenderedChat* chat) {
  request->prompt.chat.stop = call.stop_check(request->generation.timeout_s);
  const ServedModel& model = *call.model;
  std::optional<std::string> salt;
  if (!request->generation.no_store) salt = request->generation.cache_salt;
  // Finding marks takes time. Without states or windows, they only say what a job's row saves.
  if (!request->generation.flex && model.any_engine().wanted_places() == WantedPlaces::kNone)
    request->prompt.cache_marks = {};
  request->prompt.max_quoted_tokens = MaxPromptTokens(model, request->generation);
  const size_t named_count = CountEarlierNamedTokens(call, request->prompt);
  if (named_count > 0) request->prompt.named_text = {call.named_prompt, &call.named_prompt->text};
  std::optional<ApiError> error = MakePrompt(call, request->prompt, use, salt, chat);
  const bool too_long = error.has_value() && error->overflow.has_value();
  if (too_long && request->generation.truncate_prompt_tokens != 0) {
    error = MakePrompt(call, request->prompt, PromptUse::kTokens, salt, chat);
  }
  if (error.has_value()) return error;
  Invocations whole = call.adapter.InvocationsIn(chat->prompt.tokens);
  const auto& earlier = request->prompt.earlier_tokens;
  if (call.adapter.is_activated() && earlier.has_value()) {
    std::vector<TokenId> both = *earlier;
    both.insert(both.end(), chat->prompt.tokens.begin(), chat->prompt.tokens.end());
    whole = call.adapter.InvocationsIn(both);
  }
  PrependEarlierTokens(model, request->prompt, named_count, &chat->prompt);
  if (TruncatePrompt(model, request->generation, &chat->prompt) && call.named_prompt != nullptr) {
    ApiError refusal =
        BadField("truncate_prompt_tokens",
                 "The prompt is too long, and cutting its tokens could remove the text of '{}'; "
                 R"(send "truncation": "auto" instead, which drops old turns)",
                 call.named_prompt->name);
    refusal.code = "context_length_exceeded";
    return refusal;
  }
  return CheckInvocationKept(call, whole, chat->prompt.tokens, request->prompt.field);
}

// PrepareAnswer. A format from another protocol's field is dropped if the request fails with it.
std::optional<ApiError> PrepareChatAnswer(const ApiCall& call, ChatPromptInput& input,
                                          const RenderedChat& chat, Generation* out) {
  GenerationParameters& parameters = out->parameters;
  size_t unenforced = 0;
  std::optional<ApiError> error = PrepareAnswer(*call.model, input, chat, &parameters, &out->answer,
                                                &input.adjustments, &unenforced);
  if (error.has_value() && error->status == ApiError().status &&
      !parameters.foreign_format.empty()) {
    parameters.ignored.push_back({std::exchange(parameters.foreign_format, {}), error->message});
    parameters.sequence.grammar = nullptr;
    parameters.answer_schema.reset();
    out->answer = {};
    return PrepareChatAnswer(call, input, chat, out);
  }
  call.service.metrics().CountUnenforcedKeywords(unenforced);
  return error;
}

// After a restart no earlier chat is known. But if a continued chat finds its KV exactly up to the block
// that yesterday's prompt does not share, the date is the cause.
ChatComparison SuspectDate(const ServedModel& model, const ChatTemplate& chat_template,
                           ChatInput chat, const Prompt& prompt) {
  const jinja::ValueList& messages = chat.messages.items();
  const auto answer = std::ranges::find(messages, "assistant", [](const jinja::Value& message) {
    return StringMember(message, "role");
  });
  if (!chat.now.has_value() || answer == messages.end() || model.block_tokens == 0) return {};
  chat.messages = jinja::Value::Sequence(jinja::ValueList(messages.begin(), answer));
  const auto today = PromptOfChat(chat_template, model.text->tokenizer(), chat, {});
  --chat.now->tm_mday;
  ::timegm(&*chat.now);  // Brings the day into its range.
  const auto yesterday = PromptOfChat(chat_template, model.text->tokenizer(), chat, {});
  if (!today.ok() || !yesterday.ok()) return {};
  const std::vector<TokenId>& tokens = today->prompt.tokens;
  const auto date = std::ranges::mismatch(tokens, yesterday->prompt.tokens).in1;
  const uint32_t same =
      static_cast<uint32_t>(date - tokens.begin()) / model.block_tokens * model.block_tokens;
  if (date == tokens.end() || same == 0) return {};
  return {same, static_cast<uint32_t>(prompt.tokens.size()),
          ChatDifference{LossCause::kTemplateDate, ""}, same};
}

ChatComparison CompareWithEarlier(const ApiCall& call, const ChatPromptInput& input,
                                  const Generation& generation) {
  const ServedModel& model = *call.model;
  const Prompt& prompt = generation.prompts.front();
  ChatInput shown = input.chat;
  shown.messages = input.shown_messages;
  if (model.chat_template.has_value() &&
      (!shown.date_text.empty() || !model.chat_template->MayPrintToday(shown)))
    shown.now.reset();
  BlockHash root = model.root(call.service.SaltOf(call.tenant, generation.parameters.cache_salt));
  // A plain adapter shares no KV with the base.
  if (generation.adapter.is_plain())
    root = DigestOfText(ToHex(root) + ToHex(generation.adapter.From(0).name));
  ChatComparison comparison = call.service.recent_chats().Add(root, ChatOutline(shown, prompt));
  if (comparison.similar_tokens > 0 || input.date.has_value()) return comparison;
  ChatComparison suspicion = SuspectDate(model, model.TemplateOf(input), std::move(shown), prompt);
  suspicion.is_computed = std::move(comparison.is_computed);
  return suspicion;
}

bool IsAnswer(const jinja::Value& message) { return StringMember(message, "role") == "assistant"; }

// Whether a flex request is an agent's or a chat's, so that a next turn is likely.
bool HasToolsOrAnswers(const ChatInput& chat) {
  return chat.has_tools() || std::ranges::any_of(chat.messages.items(), IsAnswer);
}

// Whether the client's chat has an earlier answer. An opening greeting is none, and neither is an
// assistant prefill. A parent decides the same before it has a model (route/prompt.cc).
bool IsNextTurn(const ChatPromptInput& input) {
  if (input.earlier_tokens.has_value()) return !input.earlier_tokens->empty();
  if (!input.chat.messages.is(jinja::Kind::kSequence)) return false;
  const jinja::ValueList& messages = input.chat.messages.items();
  bool has_question = false;
  for (size_t i = 0; i + 1 < messages.size(); ++i) {
    const bool calls_tool = !ArrayMember(messages[i], "tool_calls").empty();
    if (IsAnswer(messages[i]) && (has_question || calls_tool)) return true;
    // Ollama's clients and templates also have other names for the user, such as "human".
    const auto role = StringMember(messages[i], "role");
    has_question |= role != "system" && role != "developer" && role != "assistant";
  }
  return false;
}

// Replies with an object that has the count after `members`.
void ReplyTokenCount(const ApiCall& call, std::string_view members) {
  ChatRequest request;
  RenderedChat chat;
  if (auto error = ReadChat(call, &request)) return call.Fail(*error);
  if (auto error = RenderRequest(call, PromptUse::kLookUp, &request, &chat))
    return call.Fail(*error);
  call.Reply(fmt::format(R"({{{}"input_tokens":{}}})", members, chat.prompt.tokens.size()));
}

}  // namespace

void HandleChat(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleChat)) return;
  const ServedModel& model = *call.model;
  ChatRequest request;
  RenderedChat chat;
  if (auto error = ReadChat(call, &request)) return call.Fail(*error);
  const bool is_next_turn = IsNextTurn(request.prompt);  // The model's examples must not count.
  if (auto error = RenderRequest(call, PromptUse::kCompute, &request, &chat))
    return call.Fail(*error);
  Generation generation = BeginGeneration(call, std::move(request.generation), 1);
  if (!request.prompt.document.empty() && !FailsOver(call))
    generation.model_name = fmt::format("{}/{}", call.named_prompt->name, request.prompt.document);
  generation.sources = std::move(request.prompt.sources);
  GenerationParameters& parameters = generation.parameters;
  const size_t tokens = chat.prompt.tokens.size();
  const size_t room = std::max<size_t>(model.context_tokens, tokens + 1) - tokens;
  generation.fills_context = !parameters.max_tokens.has_value() || *parameters.max_tokens > room;
  generation.is_next_turn = is_next_turn;
  generation.aliases = std::move(request.prompt.aliases);
  Adjustments& adjustments = request.prompt.adjustments;
  adjustments.made[Adjustments::kSimplerSchemas] = chat.fallbacks.schemas != SchemaForm::kShown;
  adjustments.made[Adjustments::kTranscript] = chat.fallbacks.transcript;
  const bool is_from_batch = call.request().headers.Find(kBatchField) != nullptr;
  chat.prompt.places.one_off =
      parameters.flex && (is_from_batch || !HasToolsOrAnswers(request.prompt.chat));
  generation.prompts.front() = std::move(chat.prompt);
  parameters.omitted = adjustments.omitted;
  generation.pixel_bytes = chat.pixel_bytes;
  if (call.service.options().log_prompts) generation.log_text = chat.text.bytes();
  // The length comes first, so that no grammar is built for more tools than the context can hold.
  const ChatPromptInput& input = request.prompt;
  std::optional<ApiError> error = CheckPrompt(model, generation, 0, input.field, "messages");
  if (!error.has_value()) error = PrepareChatAnswer(call, request.prompt, chat, &generation);
  call.service.metrics().CountAdjustments(adjustments);
  if (error.has_value()) return call.Fail(*error);
  parameters.answer_schema.reset();  // It is in the grammar, and takes many times its text.
  // The outline would describe messages that a truncated prompt lacks.
  const bool is_chat = !input.earlier_tokens.has_value();
  // After an adapter's invocation, equal messages do not mean equal KV.
  if (is_chat && !parameters.no_store && parameters.truncate_prompt_tokens == 0 &&
      !generation.adapter.is_activated()) {
    generation.comparison = CompareWithEarlier(call, input, generation);
  }
  if (!parameters.no_store)
    ShareStart(call, parameters.cache_salt, input, &generation.prompts.front());
  if (is_chat)
    generation.turn = BeginTurn(call, generation, std::move(request.prompt), chat.text.view());
  std::unique_ptr<ReplyWriter> writer = call.route.protocol->make_writer(generation);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

void HandleCountTokens(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleCountTokens)) return;
  ReplyTokenCount(call, "");
}

void HandleInputTokens(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleInputTokens)) return;
  ReplyTokenCount(call, R"("object":"response.input_tokens",)");
}

}  // namespace kvasir
