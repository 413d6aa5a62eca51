// POST /tokenize, /detokenize, /apply-template: what the server would make of a text, in the forms
// of both llama-server and vLLM.
#include <functional>
#include <nlohmann/json.hpp>
#include <span>
#include <unordered_map>
#include <utility>

#include "api/handlers.h"
#include "api/prompt/image_fetch.h"
#include "api/prompt/make_prompt.h"
#include "base/json.h"
#include "protocol/openai/schema.h"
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

// Appends `text` as a JSON string, piece by piece, so that a long text is not copied as a whole.
void AppendJsonString(std::string_view text, std::string* out) {
  constexpr size_t kPieceBytes = 64 << 10;
  *out += '"';
  while (!text.empty()) {
    std::string piece;
    const size_t used = AppendValidUtf8(text.substr(0, kPieceBytes), &piece);
    if (used == 0) piece = kReplacementUtf8;  // The text ends inside a character.
    text.remove_prefix(used == 0 ? text.size() : used);
    const std::string quoted = DumpJson(std::move(piece));
    out->append(quoted, 1, quoted.size() - 2);
  }
  *out += '"';
}

// The JSON text that stands for each distinct token of a list. As a tree of values, a reply would
// take twenty times the memory of its text, and its size would be known only afterwards.
struct TokenTexts {
  TokenTexts(std::span<const TokenId> tokens, const std::function<Json(TokenId)>& json_of) {
    for (const TokenId id : tokens) {
      std::string& text = by_id[id];
      if (text.empty()) text = DumpJson(json_of(id));
      bytes += text.size();
    }
  }

  std::unordered_map<TokenId, std::string> by_id;
  size_t bytes = 0;  // For all tokens of the list.
};

// Takes room for a reply of `bytes` and a few short fields from the server's budget.
std::optional<ApiError> ReserveReply(const ApiCall& call, size_t bytes, std::string* reply) {
  bytes += 100;
  std::optional<ApiError> error = call.Hold(bytes);
  if (!error.has_value()) reply->reserve(bytes);
  return error;
}

std::optional<ApiError> ReadAndEncode(const ApiCall& call, std::vector<TokenId>* tokens,
                                      bool* with_pieces) {
  TokenizeRequest request;
  std::optional<ApiError> error =
      ParseTokenizeRequest(call.exchange->TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.model);
  if (error.has_value()) return error;
  *with_pieces = request.with_pieces;
  if (request.chat.has_value()) {
    if (call.model->encoder != nullptr) return call.WrongModel();
    request.chat->chat.stop = call.stop_check();
    RenderedChat chat;
    error = MakePrompt(call, *request.chat, PromptUse::kTokens, std::nullopt, &chat);
    *tokens = std::move(chat.prompt.tokens);
    return error;
  }
  StatusOr<std::vector<TokenId>> encoded = call.model->text->tokenizer().Encode(
      request.text, {request.parse_special, request.add_special}, call.stop_check());
  if (!encoded.ok()) return ErrorFromStatus(encoded.status());
  *tokens = *std::move(encoded);
  if (call.model->encoder == nullptr || !request.add_special) return std::nullopt;
  for (const TokenId id : call.model->text->tokenizer().frame().closing) tokens->push_back(id);
  return std::nullopt;
}

}  // namespace

void HandleTokenize(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleTokenize)) return;
  std::vector<TokenId> tokens;
  bool with_pieces = false;
  std::optional<ApiError> error = ReadAndEncode(call, &tokens, &with_pieces);
  if (error.has_value()) return call.Fail(*error);
  const TokenTexts texts(tokens, [&](TokenId id) -> Json {
    if (!with_pieces) return Index(id);
    return {{"id", Index(id)}, {"piece", PieceOf(call.model->text->tokenizer(), id)}};
  });
  std::string reply = R"({"tokens":[)";
  error = ReserveReply(call, texts.bytes + tokens.size(), &reply);
  if (error.has_value()) return call.Fail(*error);
  for (const TokenId id : tokens) reply.append(texts.by_id.at(id)).push_back(',');
  if (!tokens.empty()) reply.pop_back();
  reply += fmt::format(R"(],"count":{},"max_model_len":{}}})", tokens.size(),
                       call.model->context_tokens);
  call.Reply(std::move(reply));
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
      ParseDetokenizeRequest(call.exchange->TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.model);
  if (error.has_value()) return call.Fail(*error);
  const Tokenizer& tokenizer = call.model->text->tokenizer();
  // Joining tokens never makes their JSON longer, and drops the quotes between them.
  const TokenTexts texts(request.tokens,
                         [&](TokenId id) -> Json { return RepairUtf8(tokenizer.TokenBytes(id)); });
  // llama-server calls the text content, vLLM prompt.
  std::string reply = R"({"content":)";
  error = ReserveReply(call, 2 * (texts.bytes - 2 * request.tokens.size()), &reply);
  if (error.has_value()) return call.Fail(*error);
  const std::string text = tokenizer.Decode(request.tokens, {.special = true});
  AppendJsonString(text, &reply);
  reply += R"(,"prompt":)";
  AppendJsonString(text, &reply);
  reply += '}';
  call.Reply(std::move(reply));
}

void HandleApplyTemplate(const ApiCall& call) {
  if (FetchImagesFirst(call, HandleApplyTemplate)) return;
  std::string name;
  ChatPromptInput input;
  RenderedChat chat;
  std::optional<ApiError> error =
      ParseApplyTemplateRequest(call.exchange->TakeBody(), call.schema_context(), &name, &input);
  if (!error.has_value()) error = call.CheckModelName(name);
  input.chat.stop = call.stop_check();
  if (!error.has_value()) error = MakePrompt(call, input, PromptUse::kText, std::nullopt, &chat);
  if (error.has_value()) return call.Fail(*error);
  std::string reply = R"({"prompt":)";
  AppendJsonString(chat.text.view(), &reply);
  reply += '}';
  call.Reply(std::move(reply));
}

}  // namespace kvasir
