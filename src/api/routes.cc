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
#include "wire/frames.h"

namespace kvasir {
namespace {

using enum ApiRoute::Trait;

constexpr ApiRoute kRoutes[] = {
    {"POST", "/v1/chat/completions", HandleChat, &kOpenAiProtocol, kImages},
    {"POST", "/v1/responses", HandleResponse, &kResponsesProtocol, kImages},
    {"POST", "/v1/responses/input_tokens", HandleResponseTokens, &kResponsesProtocol, kImages},
    {"GET", "/v1/responses/{id}", HandleGetResponse, &kResponsesProtocol, kWhileLoading},
    {"DELETE", "/v1/responses/{id}", HandleDeleteResponse, &kResponsesProtocol, kWhileLoading},
    {"POST", "/v1/responses/{id}", HandleUnservedResponsePath, &kResponsesProtocol},
    {"GET", "/v1/responses", HandleUnservedResponsePath, &kResponsesProtocol},
    {"POST", "/v1/messages", HandleChat, &kMessagesProtocol, kImages},
    {"POST", "/v1/messages/count_tokens", HandleCountTokens, &kMessagesProtocol, kImages},
    {"POST", "/v1/decisions", HandleDecision, &kOpenAiProtocol, kImages},
    {"POST", "/v1/systemone", HandleDecision, &kOpenAiProtocol, kImages},
    {"POST", "/v1/completions", HandleCompletion, &kOpenAiProtocol},
    {"POST", "/infill", HandleInfill, &kInfillProtocol},
    {"POST", "/v1/embeddings", HandleEmbeddings, &kOpenAiProtocol, kEncoders},
    {"POST", "/embed", HandleEmbeddings, &kOpenAiProtocol, kEncoders},
    {"GET", "/info", HandleInfo, &kOpenAiProtocol, kEncoders | kNotLogged},
    {"POST", "/classify", HandleClassify, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/rerank", HandleRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/v2/rerank", HandleRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/rerank", HandleRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/v1/reranking", HandleRerank, &kOpenAiProtocol, kEncoders},
    {"POST", "/reranking", HandleRerank, &kOpenAiProtocol, kEncoders},
    {"GET", "/v1/models", HandleModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/models/{id}", HandleModel, &kOpenAiProtocol, kWhileLoading},
    // For clients whose base URL lacks "/v1".
    {"POST", "/chat/completions", HandleChat, &kOpenAiProtocol, kImages},
    {"POST", "/completions", HandleCompletion, &kOpenAiProtocol},
    {"POST", "/embeddings", HandleEmbeddings, &kOpenAiProtocol, kEncoders},
    {"POST", "/responses", HandleResponse, &kResponsesProtocol, kImages},
    {"GET", "/responses/{id}", HandleGetResponse, &kResponsesProtocol, kWhileLoading},
    {"DELETE", "/responses/{id}", HandleDeleteResponse, &kResponsesProtocol, kWhileLoading},
    {"GET", "/models", HandleModels, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"POST", "/tokenize", HandleTokenize, &kOpenAiProtocol, kEncoders},
    {"GET", "/tokenizer_info", HandleTokenizerInfo, &kOpenAiProtocol, kEncoders},
    {"POST", "/detokenize", HandleDetokenize, &kOpenAiProtocol, kEncoders},
    {"POST", "/apply-template", HandleApplyTemplate, &kOpenAiProtocol},
    {"GET", "/metrics", HandleMetrics, &kOpenAiProtocol, kWhileLoading | kNotLogged},
    {"GET", "/v1/kv", HandleKvList, &kOpenAiProtocol, kNotLogged},
    {"GET", "/v1/kv/losses", HandleKvLosses, &kOpenAiProtocol, kNotLogged},
    {"POST", "/v1/kv/find", HandleKvFind, &kOpenAiProtocol, kNotLogged | kImages},
    {"POST", "/v1/kv/pin", HandleKvPin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/unpin", HandleKvUnpin, &kOpenAiProtocol, kImages},
    {"POST", "/v1/kv/clear", HandleKvClear, &kOpenAiProtocol, kEncoders},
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

ApiError Forbidden(std::string_view message) {
  ApiError error = BadField("", "{}", message);
  error.status = 403;
  return error;
}

// Sets the tenant and the key's name.
std::optional<ApiError> Authenticate(ApiCall* call) {
  ApiService& service = call->service;
  const HttpRequest& request = call->request();
  bool needs_key = !call->route.has(kNoKey);
  if (const std::string& pass = service.options().parent_pass; !pass.empty()) {
    if (!IsFromParent(request, pass)) {
      return Forbidden("Use the address of the `kvasir serve` that has started this server");
    }
    if (const auto key = CheckedKeyOf(request)) service.keys().Adopt(*key, ShownKey(request));
    needs_key &= call->route.handler != HandleModels && call->route.handler != HandleMetrics;
  }
  const std::optional<uint32_t> tenant = service.TenantOf(request);
  const bool may_route = !tenant.has_value() || service.keys().account(*tenant).may_route;
  if (tenant.has_value()) {
    call->tenant = *tenant;
    call->key_name =
        may_route ? service.KeyNameOf(*tenant, request) : service.keys().account(*tenant).name;
  }
  if (auto error = CheckRouterFields(request, service.setup_tag(), may_route)) return error;
  if (needs_key && !tenant.has_value()) return InvalidApiKey();
  return std::nullopt;
}

void Dispatch(ApiService& service, const ApiRoute& route, std::shared_ptr<HttpExchange> exchange) {
  ApiCall call = {service, route, std::move(exchange), service.model()};
  if (const std::optional<ApiError> error = Authenticate(&call)) return call.Fail(*error);
  if (call.model == nullptr && !route.has(kWhileLoading)) {
    return call.Fail(NotAvailable("The model is being loaded"));
  }
  if ((route.traits & (kNoKey | kWhileLoading | kEncoders)) == 0 && call.model->encoder != nullptr)
    return call.Fail(call.WrongModel());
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
