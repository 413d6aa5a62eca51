#include "protocol/openai/embedding_request.h"

#include "protocol/generation_fields.h"
#include "protocol/openai/schema.h"
#include "protocol/shared_fields.h"

namespace kvasir {

std::optional<ApiError> ParseEmbeddingRequest(std::string_view body, const SchemaContext& context,
                                              EmbeddingRequest* out) {
  RequestFields fields(body, "embeddings");
  ReadDelivery(fields, {}, &out->generation);
  ReadReplyOptions(fields, &out->generation);
  if (out->generation.stream) fields.Fail(BadField("stream", "Embeddings cannot be streamed"));
  if (context.follows_ollama) out->texts.cuts = true;
  ReadTextOptions(fields, &out->texts);
  for (const char* name : {"input_type", "task"}) {
    if (!out->role.empty() || !out->texts.prompt_name.empty()) {
      fields.Ignore(name, "another field chooses the prompt");
      continue;
    }
    fields.ReadString(name, kMaxNameBytes, &out->role);
    out->role_field = name;
  }
  // To vLLM, an embedding's activation is its normalization.
  fields.ReadBool("use_activation", &out->use_activation);
  out->form.normalizes = out->use_activation;
  fields.ReadBool("normalize", &out->form.normalizes);
  // PackTexts checks the ids, since it has advice about those of another tokenizer.
  const char* const input = out->form.field();
  if (!fields.ReadPrompts(input, INT32_MAX, kMaxEmbeddingInputs, &out->inputs)) {
    fields.Fail(BadField(input, "'{}' is missing", input));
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
  fields.ReadBool("add_special_tokens", &out->texts.add_special);
  ReadPromptLimit(fields, &out->generation);
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

}  // namespace kvasir
