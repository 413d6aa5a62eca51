// POST /tokenize, /detokenize, /apply-template: what the server would make of a text, in the forms
// of both llama-server and vLLM.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/protocols/openai/schema.h"
#include "base/json.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// A token's bytes as a string, or as an array of numbers where they are not whole characters.
Json PieceOf(const Tokenizer& tokenizer, TokenId id) {
  const std::string_view bytes = tokenizer.TokenBytes(id);
  if (!FindInvalidUtf8(bytes).has_value()) return std::string(bytes);
  Json array = Json::array();
  for (const char c : bytes) array.push_back(static_cast<uint8_t>(c));
  return array;
}

Json TokensJson(const Tokenizer& tokenizer, const std::vector<TokenId>& tokens, bool with_pieces) {
  Json array = Json::array();
  for (const TokenId id : tokens) {
    if (with_pieces) {
      array.push_back({{"id", Index(id)}, {"piece", PieceOf(tokenizer, id)}});
    } else {
      array.push_back(Index(id));
    }
  }
  return array;
}

}  // namespace

void HandleTokenize(const ApiCall& call) {
  TokenizeRequest request;
  std::optional<ApiError> error =
      ParseTokenizeRequest(call.request().body, call.model->schema_context(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.model);
  TracedText prompt;
  if (!error.has_value() && request.chat.has_value()) {
    error = RenderPrompt(*call.model, *request.chat, call.service.LocalTime(), &prompt);
  }
  if (error.has_value()) return call.Fail(*error);
  const Tokenizer& tokenizer = call.model->text->tokenizer();
  EncodeOptions options;
  options.parse_special = request.parse_special;
  options.add_bos = request.add_special;
  const std::vector<TokenId> tokens = request.chat.has_value()
                                          ? tokenizer.EncodePrompt(prompt)
                                          : tokenizer.Encode(request.text, options);
  Json json;
  json["tokens"] = TokensJson(tokenizer, tokens, request.with_pieces);
  json["count"] = tokens.size();
  json["max_model_len"] = call.model->context_tokens;
  call.Reply(DumpJson(json));
}

void HandleTokenizerInfo(const ApiCall& call) {
  // The names are those of Hugging Face's tokenizer_config.json.
  const Tokenizer& tokenizer = call.model->text->tokenizer();
  Json json;
  json["tokenizer_class"] = "kvasir";
  json["vocab_size"] = tokenizer.vocab_size();
  json["model_max_length"] = call.model->context_tokens;
  json["add_bos_token"] = tokenizer.adds_bos();
  json["add_eos_token"] = tokenizer.adds_eos();
  json["bos_token"] = call.model->text->bos_text();
  json["eos_token"] = call.model->text->eos_text();
  json["chat_template"] = nullptr;
  if (call.model->chat_template.has_value())
    json["chat_template"] = call.model->chat_template->source();
  call.Reply(DumpJson(json));
}

void HandleDetokenize(const ApiCall& call) {
  DetokenizeRequest request;
  std::optional<ApiError> error =
      ParseDetokenizeRequest(call.request().body, call.model->schema_context(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.model);
  if (error.has_value()) return call.Fail(*error);
  DecodeOptions options;
  options.special = true;
  const std::string text =
      RepairUtf8(call.model->text->tokenizer().Decode(request.tokens, options));
  // llama-server calls it content, vLLM prompt.
  const Json json = {{"content", text}, {"prompt", text}};
  call.Reply(DumpJson(json));
}

void HandleApplyTemplate(const ApiCall& call) {
  std::string name;
  ChatPromptInput input;
  TracedText prompt;
  std::optional<ApiError> error =
      ParseApplyTemplateRequest(call.request().body, call.model->schema_context(), &name, &input);
  if (!error.has_value()) error = call.service.CheckModelName(name);
  if (!error.has_value())
    error = RenderPrompt(*call.model, input, call.service.LocalTime(), &prompt);
  if (error.has_value()) return call.Fail(*error);
  const Json json = {{"prompt", prompt.bytes()}};
  call.Reply(DumpJson(json));
}

}  // namespace kvasir
