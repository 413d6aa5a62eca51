#include "api/prompt/make_prompt.h"

#include <utility>

namespace kvasir {

std::optional<ApiError> MakePrompt(const ServedModel& model, const ChatPromptInput& input,
                                   const std::tm& now, PromptUse use, ImageReader::Options images,
                                   RenderedChat* out) {
  if (!model.chat_template.has_value()) {
    return BadField(
        input.field,
        "This model has no chat template: use /v1/completions, or start the server with "
        "--chat-template FILE");
  }
  ChatInput chat = input.chat;
  chat.now = now;
  PromptOptions options = {.continue_final_message = input.continue_final_message};
  if (use >= PromptUse::kLookUp) options.context_tokens = model.context_tokens;
  options.marks = input.cache_marks;
  if (use == PromptUse::kCompute) options.places = model.engine->wanted_places();
  std::optional<ImageReader> reader;
  if (!input.images.empty()) {
    options.images = &reader.emplace(*model.text->images(), input.images, std::move(images));
  }
  StatusOr<RenderedChat> rendered =
      use == PromptUse::kText
          ? RenderChat(*model.chat_template, chat, input.continue_final_message, options.images)
          : PromptOfChat(*model.chat_template, model.text->tokenizer(), chat, options);
  if (!rendered.ok() && reader.has_value() && !reader->failed_path().empty()) {
    return BadField(reader->failed_path(), "{}", MessageOf(rendered.status()));
  }
  if (!rendered.ok()) {
    return RefusedField(input.field, "The chat template refuses these messages", rendered.status());
  }
  const bool is_counted = !rendered->prompt.tokens.empty();
  if (rendered->too_many_tokens.has_value() && (use == PromptUse::kCompute || !is_counted)) {
    ApiError error = model.TooLong(*rendered->too_many_tokens, 1, "messages", !is_counted);
    error.param = input.field;
    return error;
  }
  *out = *std::move(rendered);
  return std::nullopt;
}

std::optional<ApiError> MakePrompt(const ApiCall& call, const ChatPromptInput& input, PromptUse use,
                                   const std::optional<std::string>& cache_salt,
                                   RenderedChat* out) {
  if (auto error = call.CheckBodyBytes(input.image_bytes)) return error;
  const ServedModel& model = *call.model;
  ImageReader::Options images;
  if (cache_salt.has_value() && !input.images.empty()) {
    images.known = model.known_images.get();
    images.root = model.root(call.service.SaltOf(call.tenant, *cache_salt));
  }
  std::optional<ApiError> refusal;
  images.hold = [&](size_t bytes) {
    refusal = call.Hold(bytes);
    return refusal.has_value() ? ResourceExhausted("{}", refusal->message) : OkStatus();
  };
  std::optional<ApiError> error =
      MakePrompt(model, input, call.local_time, use, std::move(images), out);
  if (!error.has_value()) return input.images.empty() ? std::nullopt : call.Hold(out->pixel_bytes);
  if (!refusal.has_value()) return error;
  refusal->message = error->message;
  refusal->param = error->param;
  return refusal;
}

}  // namespace kvasir
