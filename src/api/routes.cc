#include "api/routes.h"

#include <memory>
#include <optional>
#include <utility>

#include "api/call.h"
#include "api/handlers.h"
#include "api/handover/bookmarks.h"
#include "api/protocols/infill/infill.h"
#include "api/protocols/messages/messages.h"
#include "api/protocols/openai/openai.h"
#include "api/protocols/responses/responses.h"
#include "api/status/model_list.h"
#include "api/status/setup_tag.h"

namespace kvasir {
namespace {

using enum ApiRoute::Trait;

constexpr ApiRoute kRoutes[] = {
    {"POST", "/v1/chat/completions", HandleChat, &kOpenAiProtocol, kImages},
    {"POST", "/v1/responses", HandleResponse, &kResponsesProtocol, kImages},
    {"POST", "/v1/responses/input_tokens", HandleResponseTokens, &kResponsesProtocol, kImages},
    {"GET", "/v1/responses/{id}", HandleGetResponse, &kResponsesProtocol, kWhileLoading},
    {"DELETE", "/v1/responses/{id}", HandleDeleteResponse, &kResponsesProtocol, kWhileLoading},
    {"POST", "/v1/messages", HandleChat, &kMessagesProtocol, kImages},
    {"POST", "/v1/messages/count_tokens", HandleCountTokens, &kMessagesProtocol, kImages},
    {"POST", "/v1/completions", HandleCompletion, &kOpenAiProtocol},
    {"POST", "/infill", HandleInfill, &kInfillProtocol},
    {"POST", "/v1/embeddings", HandleEmbeddings, &kOpenAiProtocol},
    {"POST", "/v1/rerank", HandleRerank, &kOpenAiProtocol},
    {"POST", "/v2/rerank", HandleRerank, &kOpenAiProtocol},
    {"POST", "/rerank", HandleRerank, &kOpenAiProtocol},
    {"POST", "/v1/reranking", HandleRerank, &kOpenAiProtocol},
    {"POST", "/reranking", HandleRerank, &kOpenAiProtocol},
    {"GET", "/v1/models", HandleModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/models/{id}", HandleModel, &kOpenAiProtocol, kWhileLoading},
    // For clients whose base URL lacks "/v1".
    {"POST", "/chat/completions", HandleChat, &kOpenAiProtocol, kImages},
    {"GET", "/models", HandleModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"POST", "/tokenize", HandleTokenize, &kOpenAiProtocol},
    {"GET", "/tokenizer_info", HandleTokenizerInfo, &kOpenAiProtocol},
    {"POST", "/detokenize", HandleDetokenize, &kOpenAiProtocol},
    {"POST", "/apply-template", HandleApplyTemplate, &kOpenAiProtocol},
    {"GET", "/metrics", HandleMetrics, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/kv", HandleKvList, &kOpenAiProtocol, kNotLogged},
    {"GET", "/v1/kv/losses", HandleKvLosses, &kOpenAiProtocol, kNotLogged},
    {"POST", "/v1/kv/find", HandleKvFind, &kOpenAiProtocol, kNotLogged | kImages},
    {"POST", "/v1/kv/pin", HandleKvPin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/unpin", HandleKvUnpin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/clear", HandleKvClear, &kOpenAiProtocol},
    // Probes send no key, and these replies say nothing about any request.
    {"GET", "/health", HandleHealth, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/v1/health", HandleHealth, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/ready", HandleReady, &kOpenAiProtocol, kNoKey | kNotLogged},
    {"GET", "/version", HandleVersion, &kOpenAiProtocol, kNoKey | kWhileLoading},
    // It is the page that asks people for their key. Its files contain nothing but the page.
    {"GET", "/", HandlePage, &kOpenAiProtocol, kPage | kNoKey | kWhileLoading},
    {"GET", "/page/{id}", HandlePage, &kOpenAiProtocol,
     kPage | kNoKey | kWhileLoading | kNotLogged},
};

// True if the server has no parent. The time does not depend on where the secrets differ.
bool IsFromParent(const HttpRequest& request, std::string_view pass) {
  const std::string* const shown = request.headers.Find(kParentField);
  if (pass.empty() || shown == nullptr || shown->size() != pass.size()) return pass.empty();
  int difference = 0;
  for (size_t i = 0; i < pass.size(); ++i) difference |= pass[i] ^ (*shown)[i];
  return difference == 0;
}

void Dispatch(ApiService& service, const ApiRoute& route, std::shared_ptr<HttpExchange> exchange) {
  const std::optional<uint32_t> tenant = service.TenantOf(exchange->request());
  ApiCall call = {service, route, std::move(exchange), service.model(), tenant.value_or(0)};
  if (tenant.has_value()) call.key_name = service.KeyNameOf(*tenant, call.request());
  if (!IsFromParent(call.request(), service.options().parent_pass)) {
    ApiError error =
        BadField("", "Use the address of the `kvasir serve` that has started this server");
    error.status = 403;
    return call.Fail(error);
  }
  if (const std::optional<ApiError> error = CheckSetup(call.request(), service.setup_tag())) {
    return call.Fail(*error);
  }
  if (!tenant.has_value() && !route.has(kNoKey)) return call.Fail(InvalidApiKey());
  if (call.model == nullptr && !route.has(kWhileLoading)) {
    return call.Fail(NotAvailable("The model is being loaded"));
  }
  call.local_time = service.LocalTime();
  if (const std::optional<ApiError> error = ReadBegunAnswer(&call)) return call.Fail(*error);
  const std::optional<ApiError> too_large = call.CheckBodyBytes(0);
  if (too_large.has_value() && !route.has(kImages)) return call.Fail(*too_large);
  route.handler(call);
}

}  // namespace

std::span<const ApiRoute> ApiRoutes() { return kRoutes; }

const Protocol& ProtocolOf(std::string_view path) {
  const Protocol* protocol = &kOpenAiProtocol;
  size_t longest = 0;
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

std::optional<std::string> FormatRejection(std::string_view path, const HttpError& rejection) {
  if (&ProtocolOf(path) != &kMessagesProtocol) return std::nullopt;
  ApiError error;
  error.status = rejection.status;
  error.message = rejection.message;
  return kMessagesProtocol.error_body(error);
}

std::vector<HttpRoute> HttpRoutesOf(ApiService& service) {
  std::vector<HttpRoute> routes;
  for (const ApiRoute& route : kRoutes) {
    if (route.has(kPage) && !service.options().page) continue;
    routes.push_back(
        {route.method, route.path, [&service, &route](std::shared_ptr<HttpExchange> exchange) {
           Dispatch(service, route, std::move(exchange));
         }});
  }
  return routes;
}

}  // namespace kvasir
