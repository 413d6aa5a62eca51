// POST /v1/completions, and /api/generate without a template: requests whose prompts are plain texts or tokens.
#include <algorithm>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "api/adapter_choice.h"
#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/prompt/cut_texts.h"
#include "api/prompt/make_prompt.h"
#include "api/prompt/request_template.h"
#include "engine/prompts/document_end.h"
#include "engine/request_engine.h"
#include "protocol/ollama/ollama.h"
#include "protocol/ollama/reply.h"
#include "protocol/ollama/schema.h"
#include "protocol/openai/choices_writer.h"
#include "protocol/openai/schema.h"
#include "text/chat/go_chat.h"
#include "text/utf8.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

// The tokenizer asks a StopCheck only within a long text. After this much, it is asked between texts.
constexpr size_t kQuickTextBytes = 64 << 10;

// How texts become prompts.
struct PromptForm {
  EncodeOptions options = {};
  bool add_bos = true;  // If the model has one. With a suffix, it precedes the marks.
  std::optional<std::vector<TokenId>> suffix;  // Set: each prompt asks for what comes before it.
  // In place of `suffix`: a Go template that places the prompt and `suffix_text`, at this time.
  std::shared_ptr<const go::Template> infill_template;
  std::string_view suffix_text;
  std::tm now = {};
};

Status EncodeByTemplate(const Tokenizer& tokenizer, const PromptForm& form, const StopCheck& stop,
                        std::string_view prefix, Prompt* out) {
  jinja::Runtime runtime(LimitsOfClients(prefix.size() + form.suffix_text.size()), form.now, stop);
  const StatusOr<TracedText> text =
      RenderGoInfill(*form.infill_template, runtime, prefix, form.suffix_text);
  if (text.status().code() == StatusCode::kCancelled) return text.status();
  if (!text.ok()) return InvalidArgument("The template fails: {}", MessageOf(text.status()));
  KV_ASSIGN_OR_RETURN(out->tokens, tokenizer.EncodePrompt(*text, form.add_bos, stop));
  return OkStatus();
}

Status EncodeInput(const Tokenizer& tokenizer, const PromptForm& form, bool echo,
                   const StopCheck& stop, PromptInput input, Prompt* out, Echo* shown) {
  if (input.is_tokens) {
    out->tokens = std::move(input.tokens);
    return OkStatus();
  }
  if (form.infill_template != nullptr)
    return EncodeByTemplate(tokenizer, form, stop, input.text, out);
  KV_ASSIGN_OR_RETURN(out->tokens, tokenizer.Encode(input.text, form.options, stop));
  shown->bos_added = form.add_bos && tokenizer.adds_bos() && !out->tokens.empty() &&
                     tokenizer.bos() == out->tokens.front();
  if (echo) shown->text = std::move(input.text);
  return OkStatus();
}

std::optional<ApiError> ReadSuffix(const ApiCall& call, std::string_view text,
                                   const GenerationParameters& parameters, PromptForm* form) {
  if (form->infill_template != nullptr) {
    form->suffix_text = text;
    form->now = call.local_time;
    return CheckTextLength(*call.model, text, parameters.max_tokens, "prompt");
  }
  if (auto error = CheckInfill(*call.model, "suffix")) return error;
  if (auto error = CheckTextLength(*call.model, text, parameters.max_tokens, "prompt"))
    return error;
  form->options.add_bos = false;
  StatusOr<std::vector<TokenId>> tokens = call.model->text->tokenizer().Encode(
      text, form->options, call.stop_check(parameters.timeout_s));
  if (!tokens.ok()) return ErrorFromStatus(tokens.status());
  form->suffix = *std::move(tokens);
  return std::nullopt;
}

// Fills the prompts of `out`. Stops at the first that does not fit, so that a refusal is quick.
std::optional<ApiError> ReadPrompts(const ApiCall& call, const PromptForm& form,
                                    std::vector<PromptInput> inputs, Generation* out) {
  const ServedModel& model = *call.model;
  const GenerationParameters& parameters = out->parameters;
  if (auto error = call.CheckModelName(parameters.model)) return error;
  const StopCheck stop = call.stop_check(parameters.timeout_s);
  size_t text_bytes = 0;
  for (size_t i = 0; i < inputs.size(); ++i) {
    text_bytes += inputs[i].text.size();
    if (text_bytes > kQuickTextBytes && stop()) return TimedOut();
    if (parameters.truncate_prompt_tokens == 0) {
      if (auto error = CheckTextLength(model, inputs[i].text, parameters.max_tokens, "prompt"))
        return error;
    }
    if (call.service.options().log_prompts) {
      if (!out->log_text.empty()) out->log_text += '\n';
      out->log_text += inputs[i].text;
    }
    Prompt& prompt = out->prompts[i];
    Echo& echo = out->echoes.emplace_back();
    bool decodes = parameters.echo && inputs[i].is_tokens;
    const Status status = EncodeInput(*out->tokenizer, form, parameters.echo, stop,
                                      std::move(inputs[i]), &prompt, &echo);
    if (!status.ok()) return ErrorFromStatus(status);
    const std::optional<InfillMarks>& marks = model.text->infill();
    out->infills.push_back(
        form.suffix.has_value() ||
        (marks.has_value() && marks->AsksForMiddle(prompt.tokens, *out->tokenizer)));
    if (form.suffix.has_value()) {
      const std::vector<TokenId> prefix = std::exchange(prompt.tokens, {});
      if (form.add_bos && out->tokenizer->adds_bos())
        prompt.tokens.push_back(*out->tokenizer->bos());
      marks->Append(prefix, *form.suffix, &prompt.tokens);
    }
    const Invocations whole = call.adapter.InvocationsIn(prompt.tokens);
    if (TruncatePrompt(model, parameters, &prompt)) {
      if (auto error = CheckInvocationKept(call, whole, prompt.tokens, "prompt")) return error;
      decodes = parameters.echo;
      echo.bos_added = false;
    }
    if (auto error = CheckPrompt(model, *out, i, "prompt", "prompt")) return error;
    if (model.any_engine().wanted_places() != WantedPlaces::kNone && !out->infills.back())
      prompt.places.document_tokens = FindDocumentEnd(*out->tokenizer, prompt);
    prompt.places.one_off = parameters.flex;
    if (decodes) echo.text = RepairUtf8(out->tokenizer->Decode(prompt.tokens, {.special = true}));
  }
  return std::nullopt;
}

// Errors other than the length come again when the request is read.
uint64_t CountCompletion(const ApiCall& call, PromptForm form, std::string_view prompt,
                         std::string_view suffix) {
  Generation tried;
  tried.prompts.resize(1);
  tried.tokenizer = &call.model->text->tokenizer();
  std::optional<ApiError> error;
  if (!suffix.empty()) error = ReadSuffix(call, suffix, tried.parameters, &form);
  if (!error.has_value()) error = ReadPrompts(call, form, {{std::string(prompt), {}}}, &tried);
  const size_t tokens = tried.prompts.front().tokens.size();
  const bool is_too_long = error.has_value() && error->overflow.has_value();
  return is_too_long ? std::max<uint64_t>(tokens, call.model->context_tokens) : tokens;
}

std::optional<ApiError> CutCompletion(const ApiCall& call, const PromptForm& form,
                                      CompletionRequest* request,
                                      GenerationParameters* parameters) {
  const auto count = [&](std::string_view prompt, std::string_view suffix) {
    return CountCompletion(call, form, prompt, suffix);
  };
  const auto both_texts = [request] { return request->prompts.front().text + request->suffix; };
  const std::string whole = call.adapter.is_activated() ? both_texts() : "";
  const StatusOr<bool> is_cut = CutPromptAndSuffix(
      *call.model, request->parse_special, call.stop_check(parameters->timeout_s), count,
      &request->prompts.front().text, &request->suffix);
  if (!is_cut.ok()) return ErrorFromStatus(is_cut.status());
  if (!*is_cut) return std::nullopt;
  if (call.adapter.is_activated()) {
    const std::vector<TokenId> cut =
        call.model->text->tokenizer().Encode(both_texts(), form.options);
    if (auto error = CheckInvocationKept(call, whole, request->parse_special, cut, "prompt"))
      return error;
  }
  Adjustments cuts;
  cuts.Omit(Adjustments::kTruncated, "prompt", "Truncation cut the text to fit the context");
  call.service.metrics().CountAdjustments(cuts);
  call.exchange->reply_headers().Add(kOmittedField, JoinedNames(cuts.omitted));
  parameters->omitted = std::move(cuts.omitted);
  return std::nullopt;
}

}  // namespace

void HandleCompletion(const ApiCall& call) {
  CompletionRequest request;
  const bool is_ollama = IsOllama(*call.route.protocol);
  const auto parse = is_ollama ? ParseOllamaCompletion : ParseCompletionRequest;
  std::optional<ApiError> error = parse(call.TakeBody(), call.schema_context(), &request);
  PromptForm form;
  if (!error.has_value()) error = ChooseInfillTemplate(*call.model, request, &form.infill_template);
  if (error.has_value()) return call.Fail(*error);
  request.generation.answer_schema.reset();  // It is in the grammar, and takes many times its text.
  Generation generation =
      BeginGeneration(call, std::move(request.generation), request.prompts.size());
  form.options.parse_special = request.parse_special;
  form.options.add_bos = form.add_bos = request.add_special;
  if (request.truncates) error = CutCompletion(call, form, &request, &generation.parameters);
  if (!error.has_value() && !request.suffix.empty())
    error = ReadSuffix(call, request.suffix, generation.parameters, &form);
  if (!error.has_value()) error = ReadPrompts(call, form, std::move(request.prompts), &generation);
  if (error.has_value()) return call.Fail(*error);
  auto writer = is_ollama ? MakeOllamaWriter(generation, OllamaForm::kRaw)
                          : std::make_unique<ChoicesWriter>(generation, /*chat=*/false);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
