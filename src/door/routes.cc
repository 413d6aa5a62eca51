#include "door/routes.h"

#include <optional>

#include "door/model_list.h"
#include "protocol/infill/infill.h"
#include "protocol/messages/messages.h"
#include "protocol/ollama/ollama.h"
#include "protocol/openai/openai.h"
#include "protocol/responses/responses.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

using enum ApiRoute::Trait;

constexpr ApiRoute OllamaModelsRoute(const char* method, const char* path, uint8_t traits = 0) {
  return {method, path, ApiEndpoint::kOllamaModels, &kOllamaChatProtocol,
          static_cast<uint8_t>(traits | kEncoders)};
}

constexpr ApiRoute kRoutes[] = {
    {"POST", "/v1/chat/completions", ApiEndpoint::kChat, &kOpenAiProtocol, kImages},
    {"POST", "/v1/responses", ApiEndpoint::kResponse, &kResponsesProtocol, kImages},
    {"POST", "/v1/responses/input_tokens", ApiEndpoint::kResponseTokens, &kResponsesProtocol,
     kImages},
    {"GET", "/v1/responses/{id}", ApiEndpoint::kGetResponse, &kResponsesProtocol, kWhileLoading},
    {"DELETE", "/v1/responses/{id}", ApiEndpoint::kDeleteResponse, &kResponsesProtocol,
     kWhileLoading},
    {"POST", "/v1/responses/{id}", ApiEndpoint::kUnservedResponsePath, &kResponsesProtocol},
    {"GET", "/v1/responses", ApiEndpoint::kUnservedResponsePath, &kResponsesProtocol},
    {"POST", "/v1/messages", ApiEndpoint::kChat, &kMessagesProtocol, kImages},
    {"POST", "/v1/messages/count_tokens", ApiEndpoint::kCountTokens, &kMessagesProtocol, kImages},
    {"POST", "/v1/decisions", ApiEndpoint::kDecision, &kOpenAiProtocol, kImages},
    {"POST", "/v1/systemone", ApiEndpoint::kDecision, &kOpenAiProtocol, kImages},
    {"POST", "/v1/completions", ApiEndpoint::kCompletion, &kOpenAiProtocol},
    {"POST", "/infill", ApiEndpoint::kInfill, &kInfillProtocol},
    {"POST", "/v1/embeddings", ApiEndpoint::kEmbeddings, &kOpenAiProtocol, kEncoders},
    {"POST", "/embed", ApiEndpoint::kEmbeddings, &kOpenAiProtocol, kEncoders},
    {"GET", "/info", ApiEndpoint::kInfo, &kOpenAiProtocol, kEncoders | kNotLogged},
    {"POST", "/classify", ApiEndpoint::kClassify, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/rerank", ApiEndpoint::kRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/v2/rerank", ApiEndpoint::kRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/rerank", ApiEndpoint::kRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/reranking", ApiEndpoint::kRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/reranking", ApiEndpoint::kRerank, &kOpenAiProtocol, kEncoders},
    {"GET", "/v1/models", ApiEndpoint::kModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/models/{id}", ApiEndpoint::kModel, &kOpenAiProtocol, kWhileLoading},
    {"GET", "/lora-adapters", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders | kNotLogged},
    // These are refused. With them, llama-server, vLLM and SGLang change adapters while they run.
    {"POST", "/lora-adapters", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/load_lora_adapter", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/unload_lora_adapter", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders},
    {"POST", "/load_lora_adapter", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders},
    {"POST", "/unload_lora_adapter", ApiEndpoint::kAdapters, &kOpenAiProtocol, kEncoders},
    // For clients whose base URL lacks "/v1".
    {"POST", "/chat/completions", ApiEndpoint::kChat, &kOpenAiProtocol, kImages},
    {"POST", "/completions", ApiEndpoint::kCompletion, &kOpenAiProtocol},
    {"POST", "/embeddings", ApiEndpoint::kEmbeddings, &kOpenAiProtocol, kEncoders},
    {"POST", "/responses", ApiEndpoint::kResponse, &kResponsesProtocol, kImages},
    {"GET", "/responses/{id}", ApiEndpoint::kGetResponse, &kResponsesProtocol, kWhileLoading},
    {"DELETE", "/responses/{id}", ApiEndpoint::kDeleteResponse, &kResponsesProtocol, kWhileLoading},
    {"GET", "/models", ApiEndpoint::kModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"POST", "/tokenize", ApiEndpoint::kTokenize, &kOpenAiProtocol, kEncoders},
    {"GET", "/tokenizer_info", ApiEndpoint::kTokenizerInfo, &kOpenAiProtocol, kEncoders},
    {"POST", "/detokenize", ApiEndpoint::kDetokenize, &kOpenAiProtocol, kEncoders},
    {"POST", "/apply-template", ApiEndpoint::kApplyTemplate, &kOpenAiProtocol},
    {"GET", "/metrics", ApiEndpoint::kMetrics, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/documents", ApiEndpoint::kDocuments, &kOpenAiProtocol, kNotLogged},
    {"GET", "/v1/requests", ApiEndpoint::kRequests, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/kv", ApiEndpoint::kKvList, &kOpenAiProtocol, kNotLogged},
    {"GET", "/v1/kv/losses", ApiEndpoint::kKvLosses, &kOpenAiProtocol, kNotLogged},
    {"POST", "/v1/kv/find", ApiEndpoint::kKvFind, &kOpenAiProtocol, kNotLogged | kImages},
    {"POST", "/v1/kv/pin", ApiEndpoint::kKvPin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/unpin", ApiEndpoint::kKvUnpin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/clear", ApiEndpoint::kKvClear, &kOpenAiProtocol, kEncoders},
    {"POST", "/api/chat", ApiEndpoint::kOllamaPrompt, &kOllamaChatProtocol, kImages | kEncoders},
    {"POST", "/api/generate", ApiEndpoint::kOllamaPrompt, &kOllamaGenerateProtocol,
     kImages | kEncoders},
    {"POST", "/api/embed", ApiEndpoint::kEmbeddings, &kOllamaChatProtocol, kEncoders},
    {"POST", "/api/embeddings", ApiEndpoint::kEmbeddings, &kOllamaChatProtocol, kEncoders},
    OllamaModelsRoute("GET", "/api/tags", kNotLogged),
    OllamaModelsRoute("GET", "/api/ps", kNotLogged),
    OllamaModelsRoute("GET", "/api/version", kNotLogged),
    OllamaModelsRoute("POST", "/api/show"),
    OllamaModelsRoute("POST", "/api/pull"),
    // These are refused.
    OllamaModelsRoute("POST", "/api/create"),
    OllamaModelsRoute("POST", "/api/copy"),
    OllamaModelsRoute("POST", "/api/push"),
    OllamaModelsRoute("DELETE", "/api/delete"),
    OllamaModelsRoute("GET", "/api/blobs/{id}"),
    OllamaModelsRoute("POST", "/api/blobs/{id}"),
    // Probes send no key, and these replies say nothing about any request.
    {"GET", "/health", ApiEndpoint::kHealth, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/v1/health", ApiEndpoint::kHealth, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/ready", ApiEndpoint::kReady, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/version", ApiEndpoint::kVersion, &kOpenAiProtocol, kNoKey | kWhileLoading},
    // It is the page that asks people for their key. Its files contain nothing but the page.
    {"GET", "/", ApiEndpoint::kPage, &kOpenAiProtocol, kPage | kNoKey | kWhileLoading},
    {"GET", "/page/{id}", ApiEndpoint::kPage, &kOpenAiProtocol,
     kPage | kNoKey | kWhileLoading | kNotLogged},
};

}  // namespace

std::span<const ApiRoute> ApiRoutes() { return kRoutes; }

const Protocol& ProtocolOf(std::string_view path) {
  const Protocol* protocol = path.starts_with("/api/") ? &kOllamaChatProtocol : &kOpenAiProtocol;
  size_t longest = 1;  // Every path begins with the page's.
  for (const ApiRoute& route : kRoutes) {
    const std::string_view known = route.path;
    if (known.size() <= longest || !path.starts_with(known)) continue;
    longest = known.size();
    protocol = route.protocol;
  }
  return *protocol;
}

const Protocol& ProtocolOf(const HttpRequest& request) {
  const bool shared = request.path.starts_with("/v1/models");
  return shared && IsOfAnthropicClient(request) ? kMessagesProtocol : ProtocolOf(request.path);
}

ApiError Forbidden(std::string_view message) {
  ApiError error = BadField("", "{}", message);
  error.status = 403;
  return error;
}

std::optional<ApiError> CheckRouterFields(const HttpRequest& request, std::string_view setup_tag,
                                          bool may_route) {
  const std::string* expected = request.headers.Find(kSetupField);
  if (expected != nullptr && *expected != setup_tag) {
    ApiError error = BadField(
        "",
        "This server has other models or keys than the header {} says; ask GET /v1/models again",
        kSetupField);
    error.status = kMisdirectedRequest;
    error.code = "setup_changed";
    return error;
  }
  // Ignoring the client instead would let one client of a router clear the data of all.
  const bool acts_as_router =
      request.headers.Find(kClientField) != nullptr || NumberIn(request.headers, kRouterField) > 0U;
  if (may_route || !acts_as_router) return std::nullopt;
  return Forbidden(
      "This key may not send a router's headers; if it is a router's, add role=router to its line "
      "in the server's key file");
}

ApiError ErrorOfHold(const HttpError& refusal) {
  ApiError error =
      refusal.status == 429 ? Overloaded(refusal.message) : BadField("", "{}", refusal.message);
  error.code = refusal.code;
  return error;
}

std::optional<std::string> FormatRejection(std::string_view path, const HttpError& rejection) {
  // OpenAI's clients begin a batch with the upload of its file.
  if (rejection.status == 404 && (path.starts_with("/v1/batches") || path == "/v1/files")) {
    ApiError error = BadField("",
                              "{} Kvasir has no Batch API; `kvasir batch -i requests.jsonl -o "
                              "results.jsonl` runs the same files.",
                              rejection.message);
    error.code = rejection.code;
    return FormatError(error);
  }
  const Protocol& protocol = ProtocolOf(path);
  if (&protocol != &kMessagesProtocol && !IsOllama(protocol)) return std::nullopt;
  ApiError error;
  error.status = rejection.status;
  error.message = rejection.message;
  return protocol.error_body(error);
}

}  // namespace kvasir
