#include "api/protocols/openai/embedding_request.h"

#include "api/protocols/generation_fields.h"
#include "api/protocols/openai/schema.h"
#include "api/protocols/shared_fields.h"

namespace kvasir {

std::optional<ApiError> ParseEmbeddingRequest(std::string_view body, const SchemaContext& context,
                                              EmbeddingRequest* out) {
  RequestFields fields(body, "embeddings");
  ReadDelivery(fields, {}, &out->generation);
  ReadReplyOptions(fields, &out->generation);
  if (out->generation.stream) fields.Fail(BadField("stream", "Embeddings cannot be streamed"));
  if (context.is_encoder) fields.ReadString("prompt_name", kMaxNameBytes, &out->prompt_name);
  if (context.is_encoder) fields.ReadBool("use_activation", &out->use_activation);
  // FillEncoderTexts has better advice about the ids of another tokenizer.
  const uint32_t vocab_size = context.is_encoder ? INT32_MAX : context.vocab_size;
  if (!fields.ReadPrompts("input", vocab_size, kMaxEmbeddingInputs, &out->inputs)) {
    fields.Fail(BadField("input", "'input' is missing"));
  }
  std::string format;
  if (fields.ReadString("encoding_format", kMaxNameBytes, &format)) {
    out->form.base64 = format == "base64";
    if (format != "base64" && format != "float") {
      fields.Fail(BadField("encoding_format",
                           "'encoding_format' is '{}', must be \"float\" or \"base64\"", format));
    }
  }
  int64_t dimensions = 0;
  if (fields.ReadInteger("dimensions", 1, context.embedding_size, &dimensions)) {
    out->form.dimensions = static_cast<uint32_t>(dimensions);
  }
  fields.Try([&] { fields.ReadBool("add_special_tokens", &out->add_special); });
  fields.Try([&] { ReadPromptLimit(fields, &out->generation); });
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

}  // namespace kvasir
