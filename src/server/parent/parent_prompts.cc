#include "server/parent/parent_prompts.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "api/prompt/named_start.h"
#include "base/strings.h"
#include "io/log.h"
#include "server/packed.h"
#include "server/prompt_files.h"
#include "wire/fields.h"

namespace kvasir {

Status ParentPrompts::Open(const ModelCatalog& catalog) {
  for (const NamedPrompts::Prompt& prompt : prompts_.all())
    KV_RETURN_IF_ERROR(AboutPrompt(*prompt, Open(*prompt, catalog)));
  return OkStatus();
}

Status ParentPrompts::Open(NamedPrompt prompt, const ModelCatalog& catalog) {
  if (host_.FindNamed(prompt.name).has_value()) return TakenPromptName();
  KV_RETURN_IF_ERROR(CheckPromptNameIsFree(prompt, host_.OfferedNames()));
  const std::optional<uint32_t> engine = host_.Find(prompt.model);
  if (!engine.has_value() ||
      std::ranges::count(host_.offer(*engine).adapters, prompt.model, &NamedAdapter::name) > 0)
    return InvalidArgument("no model is called {}; write one of {}", prompt.model,
                           JoinTexts(host_.OfferedNames(), ", "));
  const ModelPreview& preview = host_.offer(*engine).preview;
  if (!preview.task.empty()) return InvalidArgument("its model is an encoder, which cannot chat");
  prompt.model = host_.name(*engine);
  const auto source = ModelSource::Open(catalog.FilesOf(prompt.model));
  if (source.ok() && preview.context_tokens > 0 && !limits_.contains(prompt.model)) {
    KV_ASSIGN_OR_RETURN(std::unique_ptr<TextModel> text, TextModel::Load((*source)->gguf()));
    limits_[prompt.model] = {std::move(text), preview.context_tokens};
  }
  KV_RETURN_IF_ERROR(Check(prompt));
  prompts_.Replace(std::move(prompt));
  return OkStatus();
}

// Only the child knows the chat template, and it must not refuse a text that passes here.
Status ParentPrompts::Check(const NamedPrompt& prompt) const {
  const auto limit = limits_.find(prompt.model);
  if (limit == limits_.end()) return OkStatus();
  constexpr uint64_t kMaxTemplateTokens = 256;
  const auto& [text, context_tokens] = limit->second;
  const uint64_t template_tokens = std::min(kMaxTemplateTokens, context_tokens / 8);
  return CheckPromptFits(CountTextTokens(text->tokenizer(), prompt.text) + template_tokens,
                         context_tokens, prompt.pictures);
}

std::optional<ApiError> ParentPrompts::RefusalOf(HttpExchange& exchange,
                                                 const RoutedRequest& routed) const {
  // An answer that fails over to here may go on with its earlier text. The child decides that.
  const std::string* const bookmark_bytes = exchange.request().headers.Find(kRouterField);
  if (!routed.fields.has_value() || (bookmark_bytes != nullptr && *bookmark_bytes != "0"))
    return std::nullopt;
  const NamedPrompts::Prompt prompt = prompts_.Find(routed.fields->model);
  if (prompt == nullptr || prompt->state != NamedPrompt::State::kFailed ||
      !routed.prompt_access.Allows(prompt->key_group))
    return std::nullopt;
  return PromptHasFailed(*prompt, &exchange.reply_headers());
}

std::string ParentPrompts::Instruct(const HostedModel& offer) {
  ParentLink link = UnpackMessage<ParentLink>(offer.instructions).value();
  for (const NamedPrompts::Prompt& prompt : prompts_.all()) {
    if (prompt->model != offer.names.front()) continue;
    link.config.prompts.push_back(*prompt);
    prompts_.SetStatus({.name = prompt->name, .tokens = prompts_.StatusOf(prompt->name).tokens});
  }
  return PackMessage(link);
}

void ParentPrompts::OnTime() {
  for (const NamedPrompts::Prompt& prompt : prompts_.all()) {
    Load& load = loads_[prompt->name];
    const NamedPrompts::Prompt earlier = std::exchange(load.prompt, prompt);
    if (prompt->state == NamedPrompt::State::kFailed) {
      load.ticket = nullptr;
    } else if (earlier == nullptr || (earlier != prompt && earlier->text != prompt->text)) {
      const std::optional<uint32_t> engine = host_.FindNamed(prompt->model);
      if (engine.has_value()) load.ticket = host_.EnterIfRoom(*engine);
    }
    if (load.ticket == nullptr) continue;
    if (const std::optional<ApiError>& error = load.ticket->error) {
      LogLine(fmt::format("the prompt {} is prefilled when {} is next loaded: {}", prompt->name,
                          prompt->model, error->message));
      load.ticket = nullptr;
    }
    const PromptStatus status = prompts_.StatusOf(prompt->name);
    if (status.state != PromptStatus::State::kPrefill && status.tag == prompt->Tag())
      load.ticket = nullptr;
  }
}

}  // namespace kvasir
