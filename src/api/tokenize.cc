// POST /tokenize, /detokenize, /apply-template: what the server would make of a text, in the forms
// of both llama-server and vLLM.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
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

void HandleTokenize(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  constexpr const char* kRoute = "/tokenize";
  const std::shared_ptr<const ServedModel> model = service.model();
  if (model == nullptr) {
    return service.ReplyError(*exchange, kRoute, NotAvailable("The model is being loaded"));
  }
  TokenizeRequest request;
  std::optional<ApiError> error =
      ParseTokenizeRequest(exchange->request().body, model->schema_context(), &request);
  if (!error.has_value()) error = service.CheckModelName(request.model);
  TracedText prompt;
  if (!error.has_value() && request.chat.has_value()) {
    error = RenderPrompt(*model, *request.chat, service.LocalTime(), &prompt);
  }
  if (error.has_value()) return service.ReplyError(*exchange, kRoute, *error);
  const Tokenizer& tokenizer = model->text->tokenizer();
  EncodeOptions options;
  options.parse_special = request.parse_special;
  options.add_bos = request.add_special;
  const std::vector<TokenId> tokens = request.chat.has_value()
                                          ? tokenizer.EncodePrompt(prompt)
                                          : tokenizer.Encode(request.text, options);
  Json json;
  json["tokens"] = TokensJson(tokenizer, tokens, request.with_pieces);
  json["count"] = tokens.size();
  json["max_model_len"] = model->context_tokens;
  service.Reply(*exchange, kRoute, 200, DumpJson(json));
}

void HandleTokenizerInfo(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  constexpr const char* kRoute = "/tokenizer_info";
  const std::shared_ptr<const ServedModel> model = service.model();
  if (model == nullptr) {
    return service.ReplyError(*exchange, kRoute, NotAvailable("The model is being loaded"));
  }
  // The names are those of Hugging Face's tokenizer_config.json.
  const Tokenizer& tokenizer = model->text->tokenizer();
  Json json;
  json["tokenizer_class"] = "kvasir";
  json["vocab_size"] = tokenizer.vocab_size();
  json["model_max_length"] = model->context_tokens;
  json["add_bos_token"] = tokenizer.adds_bos();
  json["add_eos_token"] = tokenizer.adds_eos();
  json["bos_token"] = model->text->bos_text();
  json["eos_token"] = model->text->eos_text();
  json["chat_template"] = nullptr;
  if (model->chat_template.has_value()) json["chat_template"] = model->chat_template->source();
  service.Reply(*exchange, kRoute, 200, DumpJson(json));
}

void HandleDetokenize(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  constexpr const char* kRoute = "/detokenize";
  const std::shared_ptr<const ServedModel> model = service.model();
  if (model == nullptr) {
    return service.ReplyError(*exchange, kRoute, NotAvailable("The model is being loaded"));
  }
  DetokenizeRequest request;
  std::optional<ApiError> error =
      ParseDetokenizeRequest(exchange->request().body, model->schema_context(), &request);
  if (!error.has_value()) error = service.CheckModelName(request.model);
  if (error.has_value()) return service.ReplyError(*exchange, kRoute, *error);
  DecodeOptions options;
  options.special = true;
  const std::string text = RepairUtf8(model->text->tokenizer().Decode(request.tokens, options));
  // llama-server calls it content, vLLM prompt.
  const Json json = {{"content", text}, {"prompt", text}};
  service.Reply(*exchange, kRoute, 200, DumpJson(json));
}

void HandleApplyTemplate(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  constexpr const char* kRoute = "/apply-template";
  const std::shared_ptr<const ServedModel> model = service.model();
  if (model == nullptr) {
    return service.ReplyError(*exchange, kRoute, NotAvailable("The model is being loaded"));
  }
  std::string name;
  ChatPromptInput input;
  TracedText prompt;
  std::optional<ApiError> error =
      ParseApplyTemplateRequest(exchange->request().body, model->schema_context(), &name, &input);
  if (!error.has_value()) error = service.CheckModelName(name);
  if (!error.has_value()) error = RenderPrompt(*model, input, service.LocalTime(), &prompt);
  if (error.has_value()) return service.ReplyError(*exchange, kRoute, *error);
  const Json json = {{"prompt", prompt.bytes()}};
  service.Reply(*exchange, kRoute, 200, DumpJson(json));
}

}  // namespace kvasir
