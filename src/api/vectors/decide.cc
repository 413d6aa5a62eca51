// POST /v1/decisions and /v1/systemone: typed questions about one input.
//
// Each question has a prompt of its own, which asks for the last hidden state. The chat is rendered
// and tokenized once, with kQuestionSlot, and each prompt replaces the end of those tokens.
#include <algorithm>

#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "api/prompt/make_prompt.h"
#include "protocol/decisions/decisions.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/marker.h"

namespace kvasir {
namespace {

constexpr const char* kCannotDecide = "This model cannot make decisions";
// Each prompt copies and hashes the input's tokens, so a small request could take minutes.
constexpr size_t kMaxRepeatedInputBytes = size_t{64} << 20;
constexpr size_t kSeamBytes = 256;

// The text between a question and its label, with reasoning off. Sets whether that has a space in front.
StatusOr<TracedText> TextBeforeLabel(const ServedModel& model, const ChatPromptInput& input,
                                     bool* spaced) {
  ChatInput chat = input.chat;
  chat.messages = input.shown_messages;
  chat.variables = {};
  chat.effort.thinks = false;
  chat.add_generation_prompt = true;
  KV_ASSIGN_OR_RETURN(const RenderedChat whole, RenderChat(*model.chat_template, chat, false));
  const size_t at = whole.text.view().rfind(kQuestionSlot);
  if (at == std::string_view::npos) return InvalidArgument("its template rewrites the question");
  TracedText text = whole.text.Slice(at + kQuestionSlot.size(), whole.text.size());
  const AnswerFormat& format = model.chat_template->answer_format();
  const ThoughtSpacing& spacing = format.spacing;
  if (FindAnswerStart(format, text.view()).in_thoughts)
    text.Append(spacing.before_close + format.thoughts.close + spacing.after_close, true);
  // A past answer shows the markers and the token with which the model has learned to begin.
  chat.tools = jinja::Value::None();
  chat.messages =
      *jinja::ParseJson(R"([{"role":"user","content":"Q"},{"role":"assistant","content":"A"}])");
  KV_ASSIGN_OR_RETURN(const RenderedChat past, RenderChat(*model.chat_template, chat, true));
  if (!TrimRight(text.view()).ends_with(Trim(format.text.open))) {
    const size_t same = past.text.view().rfind(text.view());
    text.Append(format.text.open, true);  // It stays if past answers have another header.
    if (same < past.text.size()) text = past.text.Slice(same, past.text.size() - 1);
  }
  const std::vector<TokenId> tokens = model.text->tokenizer().EncodePrompt(past.text);
  *spaced = !tokens.empty() && model.text->tokenizer().TokenBytes(tokens.back()) == " A";
  return text.Slice(0, text.size() - (*spaced && text.view().ends_with(' ') ? 1 : 0));
}

// The prompt of `chat`, with `rest` in place of its text from `at` on. Tokens may span that border,
// so `seam_bytes` before it are tokenized again.
StatusOr<Prompt> WithOtherEnd(const Tokenizer& tokenizer, const RenderedChat& chat, size_t at,
                              const TracedText& rest, const StopCheck& stop, size_t seam_bytes) {
  const size_t from = at - std::min(at, seam_bytes);
  TracedText text = chat.text.Slice(from, at);
  text.Append(rest);
  const TracedText old_text = chat.text.Slice(from, chat.text.size());
  KV_ASSIGN_OR_RETURN(const auto old_end, tokenizer.EncodePrompt(old_text, false, stop));
  KV_ASSIGN_OR_RETURN(const auto end, tokenizer.EncodePrompt(text, false, stop));
  const auto [dropped, added] = std::ranges::mismatch(old_end, end);
  Prompt prompt = chat.prompt;
  std::vector<TokenId>& tokens = prompt.tokens;
  // An excerpt's first tokens may be wrong. It must agree with the whole before the two ends part.
  auto right = std::mismatch(old_end.rbegin(), old_end.rend(), tokens.rbegin(), tokens.rend());
  if (right.first.base() >= dropped && from > 0)
    return WithOtherEnd(tokenizer, chat, at, rest, stop, at);
  if (right.first.base() > dropped) return InvalidArgument("an image follows the question");
  tokens.resize(tokens.size() - (old_end.end() - dropped));
  // The cache keeps windows and states at the end of the input.
  prompt.places.system_tokens = static_cast<uint32_t>(tokens.size());
  if (!prompt.places.one_off) prompt.places.AddMark(prompt.places.system_tokens);
  tokens.reserve(tokens.size() + (end.end() - added));
  tokens.insert(tokens.end(), added, end.end());
  return prompt;
}

std::optional<ApiError> FillDecisionPrompts(const ApiCall& call, DecisionRequest& request,
                                            Generation* out) {
  const ServedModel& model = *call.model;
  ChatPromptInput& input = request.prompt;
  const StopCheck& stop = input.chat.stop = call.stop_check(out->parameters.timeout_s);
  std::optional<std::string> salt;
  if (!out->parameters.no_store) salt = out->parameters.cache_salt;
  RenderedChat chat;
  if (auto error = MakePrompt(call, input, PromptUse::kLookUp, salt, &chat)) return error;
  if (chat.too_many_tokens.has_value()) return model.TooLong(*chat.too_many_tokens, 0, input.field);
  // A running conversation may lack what it lacks in a chat. Any other input must be read whole.
  const auto answers = [](const jinja::Value& m) { return StringMember(m, "role") == "assistant"; };
  const std::vector<IgnoredField>& omitted = out->parameters.omitted = input.adjustments.omitted;
  if (!omitted.empty() && std::ranges::none_of(input.shown_messages.items(), answers)) {
    return BadField(input.field, "The model cannot read all of the input. {}", omitted[0].reason);
  }
  if (auto error = input.question.CheckReadable()) return error;
  call.service.metrics().CountAdjustments(input.adjustments);
  bool spaced = false;
  const StatusOr<TracedText> closing = TextBeforeLabel(model, input, &spaced);
  if (!closing.ok()) return RefusedField("model", kCannotDecide, closing.status());
  const size_t at = std::min(chat.text.view().rfind(kQuestionSlot), chat.text.size());
  if (at * out->prompts.size() > kMaxRepeatedInputBytes) {
    return BadField("questions", "An input of {} bytes can have at most {} questions", at,
                    kMaxRepeatedInputBytes / at);
  }
  chat.prompt.places.one_off = out->parameters.flex;
  out->pixel_bytes = chat.pixel_bytes;
  const size_t token_bytes = out->prompts.size() * chat.prompt.tokens.size() * sizeof(TokenId);
  if (auto error = call.Hold(token_bytes + chat.pixel_bytes)) return error;
  if (call.service.options().log_prompts) out->log_text = chat.text.view().substr(0, at);
  for (size_t i = 0; i < out->prompts.size(); ++i) {
    Question& question = request.questions[i];
    const DecisionLabels& labels = (*model.decisions)[Index(question.type)];
    question.head = spaced ? &labels.spaced : &labels.bare;
    if (const size_t known = question.head->row_count(); known < question.options.size()) {
      return BadField(question.path, "The label '{}' is not one token; set others in decision.json",
                      labels.names[known]);
    }
    TracedText rest(question.text, /*trusted=*/false);
    rest.Append(*closing);
    StatusOr<Prompt> prompt = WithOtherEnd(*out->tokenizer, chat, at, rest, stop, kSeamBytes);
    if (!prompt.ok()) return RefusedField("model", kCannotDecide, prompt.status());
    out->prompts[i] = *std::move(prompt);
    if (auto error = CheckPrompt(model, *out, i, question.path, "input and question")) return error;
    if (call.service.options().log_prompts) out->log_text += question.text + '\n';
  }
  return std::nullopt;
}

}  // namespace

void HandleDecision(const ApiCall& call) {
  const StatusOr<DecisionHead>& head = call.model->decisions;
  if (!head.ok()) return call.Fail(RefusedField("model", kCannotDecide, head.status()));
  DecisionRequest request;
  request.system_one = std::string_view(call.route.path).ends_with("systemone");
  auto error = ParseDecisionRequest(call.body(), call.schema_context(), *head, &request);
  if (!error.has_value()) error = call.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  if (FetchImagesFirst(call, HandleDecision, &request)) return;
  call.TakeBody();  // Frees it.
  request.generation.max_tokens = 0;
  request.generation.pooling = Pooling::kLast;
  Generation generation = BeginGeneration(call, request.generation, request.questions.size());
  error = FillDecisionPrompts(call, request, &generation);
  if (error.has_value()) return call.Fail(*error);
  auto writer = std::make_unique<DecisionWriter>(generation.model_name,
                                                 std::move(request.questions), request.system_one);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
