#include "api/dispatch.h"

#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "api/adapter_choice.h"
#include "api/answers_tag.h"
#include "api/handlers.h"
#include "api/profile.h"
#include "door/ollama_routes.h"
#include "door/ollama_spelling.h"
#include "door/routes.h"
#include "io/url.h"
#include "protocol/responses/history.h"
#include "wire/body_fields.h"
#include "wire/checked_key.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

using enum ApiRoute::Trait;

void Handle(const ApiCall& call) {
  switch (call.route.endpoint) {
    case ApiEndpoint::kChat:
      return HandleChat(call);
    case ApiEndpoint::kResponse:
      return HandleResponse(call);
    case ApiEndpoint::kResponseTokens:
      return HandleResponseTokens(call);
    case ApiEndpoint::kGetResponse:
      return HandleGetResponse(call);
    case ApiEndpoint::kDeleteResponse:
      return HandleDeleteResponse(call);
    case ApiEndpoint::kUnservedResponsePath:
      return HandleUnservedResponsePath(call);
    case ApiEndpoint::kCountTokens:
      return HandleCountTokens(call);
    case ApiEndpoint::kDecision:
      return HandleDecision(call);
    case ApiEndpoint::kCompletion:
      return HandleCompletion(call);
    case ApiEndpoint::kInfill:
      return HandleInfill(call);
    case ApiEndpoint::kEmbeddings:
      return HandleEmbeddings(call);
    case ApiEndpoint::kInfo:
      return HandleInfo(call);
    case ApiEndpoint::kClassify:
      return HandleClassify(call);
    case ApiEndpoint::kRerank:
      return HandleRerank(call);
    case ApiEndpoint::kModels:
      return HandleModels(call);
    case ApiEndpoint::kModel:
      return HandleModel(call);
    case ApiEndpoint::kDocuments:
      return HandleDocuments(call);
    case ApiEndpoint::kAdapters:
      return HandleAdapters(call);
    case ApiEndpoint::kTokenize:
      return HandleTokenize(call);
    case ApiEndpoint::kTokenizerInfo:
      return HandleTokenizerInfo(call);
    case ApiEndpoint::kDetokenize:
      return HandleDetokenize(call);
    case ApiEndpoint::kApplyTemplate:
      return HandleApplyTemplate(call);
    case ApiEndpoint::kMetrics:
      return HandleMetrics(call);
    case ApiEndpoint::kRequests:
      return HandleRequests(call);
    case ApiEndpoint::kKvList:
      return HandleKvList(call);
    case ApiEndpoint::kKvLosses:
      return HandleKvLosses(call);
    case ApiEndpoint::kKvFind:
      return HandleKvFind(call);
    case ApiEndpoint::kKvPin:
      return HandleKvPin(call);
    case ApiEndpoint::kKvUnpin:
      return HandleKvUnpin(call);
    case ApiEndpoint::kKvClear:
      return HandleKvClear(call);
    case ApiEndpoint::kHealth:
      return HandleHealth(call);
    case ApiEndpoint::kReady:
      return HandleReady(call);
    case ApiEndpoint::kVersion:
      return HandleVersion(call);
    case ApiEndpoint::kOllamaPrompt:
      return HandleOllamaPrompt(call);
    case ApiEndpoint::kOllamaModels:
      return HandleOllamaModels(call);
    case ApiEndpoint::kPage:
      return HandlePage(call);
  }
}

// Sets the tenant, its group and the key's name.
std::optional<ApiError> Authenticate(ApiCall* call) {
  ApiService& service = call->service;
  const HttpRequest& request = call->request();
  bool needs_key = !call->route.has(kNoKey);
  if (const std::string& pass = service.options().parent_pass; !pass.empty()) {
    if (!IsFromParent(request, pass)) {
      return Forbidden("Use the address of the `kvasir serve` that has started this server");
    }
    if (const auto key = CheckedKeyOf(request)) service.keys().Adopt(*key);
    needs_key &= call->route.endpoint != ApiEndpoint::kModels &&
                 call->route.endpoint != ApiEndpoint::kMetrics;
  }
  const std::optional<uint32_t> tenant = service.TenantOf(request);
  const ApiKeys::Account key =
      tenant.has_value() ? service.keys().account(*tenant) : ApiKeys::Account();
  if (!key.page_mark.empty()) call->exchange->reply_headers().Add(kChatsField, key.page_mark);
  if (tenant.has_value()) {
    call->tenant = *tenant;
    call->key_group = service.keys().KeyGroupOf(*tenant, request);
    call->key_name = key.may_route ? service.KeyNameOf(*tenant, request) : key.name;
  }
  if (auto error = CheckRouterFields(request, service.setup_tag(), key.may_route)) return error;
  if (needs_key && !tenant.has_value()) return InvalidApiKey();
  return std::nullopt;
}

// Ollama refuses such a request, but docs/guides/OLLAMA.md promises an answer.
void WarnOfMalformedKeepAlive(const ApiCall& call) {
  const std::string_view path = call.route.path;
  if (!path.starts_with("/api/")) return;
  const std::string_view text = MemberText(call.body(), "keep_alive");
  if (text.empty() || text == "null" || OllamaKeepAliveOf(path, call.body()).has_value()) return;
  const IgnoredField once = {"(malformed keep_alive)", ""};
  if (call.service.ignored_field_log().NewAmong({&once, 1}).empty()) return;
  call.service.options().warn(
      "warning: a client's keep_alive is malformed, and is ignored; send a number of seconds, or a "
      R"(duration such as "10m" or "24h")");
}

// The other routes concern the base with all its adapters.
bool MayUseAdapter(const ApiRoute& route) {
  if (route.endpoint == ApiEndpoint::kKvClear || route.endpoint == ApiEndpoint::kOllamaModels ||
      route.endpoint == ApiEndpoint::kAdapters)
    return false;
  return std::string_view(route.method) == "POST" || route.endpoint == ApiEndpoint::kTokenizerInfo;
}

std::string ModelNamedBy(const ApiCall& call) {
  if (call.history != nullptr) return call.history->kept_model;
  return call.request().method == "GET" ? QueryValue(call.request().query, "model")
                                        : ReadBodyFields(call.body()).value_or(BodyFields()).model;
}

// These would have to go without the prompt's text.
bool RefusesNamedPrompts(const ApiCall& call) {
  using enum ApiEndpoint;
  const ApiEndpoint endpoint = call.route.endpoint;
  return endpoint == kCompletion || endpoint == kInfill || endpoint == kDecision ||
         !TaskOfPath(call.route.path).empty() ||
         OllamaAskOf(call.route.path, call.body()) == OllamaAsk::kCompletion;
}

// A forbidden name gets the reply of an unknown one.
std::optional<ApiError> ChooseNamedPrompt(ApiCall* call) {
  ApiService& service = call->service;
  const bool takes_name =
      MayUseAdapter(call->route) || call->route.endpoint == ApiEndpoint::kDocuments;
  if (service.prompts().empty() || !(takes_name || RefusesNamedPrompts(*call))) return std::nullopt;
  const std::string name = ModelNamedBy(*call);
  const NamedPrompts::Prompt prompt = service.prompts().Find(name);
  if (prompt == nullptr) return service.CheckKnownModel(name);
  if (!service.keys().PromptAccessOf(call->tenant, call->request()).Allows(prompt->key_group))
    return ModelOrPromptNotFound(Excerpt(name));
  if (RefusesNamedPrompts(*call)) return OnlyForChats(prompt->name, prompt->model);
  const NamedPrompts::Prompt version = PromptVersionFor(*call, prompt);
  if (version->state == NamedPrompt::State::kFailed)
    return PromptHasFailed(*version, &call->exchange->reply_headers());
  call->named_prompt = version;
  if (!prompt->folder.empty()) NameDocuments(name, call);
  return std::nullopt;
}

// Another model's vectors or scores would look right.
std::optional<ApiError> CheckMeantModel(const ApiCall& call) {
  if (TaskOfPath(call.route.path).empty()) return std::nullopt;
  const std::string* const weights = call.request().headers.Find(kWeightsField);
  if (weights != nullptr && *weights != ProfileOf(*call.model).weights) {
    return NotAvailable(
        "This server has other weights than those that the router uses for this model's name; give "
        "each version a name of its own with --served-model-name");
  }
  return call.service.CheckKnownModel(ModelNamedBy(call));
}

// REQUIRES: the call has a model, and has chosen its adapter.
void TellBatchTheModel(const ApiCall& call) {
  if (call.request().headers.Find(kBatchField) == nullptr) return;
  std::string tags = AnswersTag(*call.service.model());
  if (const Adapter* const adapter = call.adapter.adapter) tags += " " + adapter->Tag();
  if (call.named_prompt != nullptr) tags += " " + call.named_prompt->Tag();
  call.exchange->reply_headers().Add(kModelField, tags);
}

void Dispatch(ApiService& service, const ApiRoute& route, std::shared_ptr<HttpExchange> exchange) {
  NormalizeOllamaBody(route.path, exchange->mutable_body());
  ApiCall call = {service, route, std::move(exchange), service.model()};
  if (const std::optional<ApiError> error = Authenticate(&call)) return call.Fail(*error);
  if (call.model == nullptr && !route.has(kWhileLoading))
    return call.Fail(NotAvailable("The model is being loaded"));
  if ((route.traits & (kNoKey | kWhileLoading | kEncoders)) == 0 && call.model->encoder != nullptr)
    return call.Fail(call.WrongModel());
  call.local_time = service.LocalTime();
  if (const std::optional<ApiError> error = ReadBegunAnswer(&call)) return call.Fail(*error);
  const std::optional<ApiError> too_large = call.CheckBodyBytes(0);
  if (too_large.has_value() && !route.has(kImages)) return call.Fail(*too_large);
  if (const std::optional<ApiError> error = ChooseNamedPrompt(&call)) return call.Fail(*error);
  if (const std::optional<ApiError> error = CheckMeantModel(call)) return call.Fail(*error);
  if (call.model != nullptr && MayUseAdapter(route)) {
    if (const std::optional<ApiError> error = ChooseAdapter(&call)) return call.Fail(*error);
    TellBatchTheModel(call);
  }
  WarnOfMalformedKeepAlive(call);
  // These first need the earlier questions of their stored conversation.
  const bool has_history =
      route.endpoint == ApiEndpoint::kResponse || route.endpoint == ApiEndpoint::kResponseTokens;
  has_history ? Handle(call) : WithDocument(call, Handle);
}

}  // namespace

std::optional<ApiError> ChooseKeptModel(ApiCall* call) {
  call->model = call->service.model();
  if (auto error = ChooseNamedPrompt(call)) return error;
  return ChooseAdapter(call);
}

std::vector<HttpRoute> HttpRoutesOf(ApiService& service) {
  std::vector<HttpRoute> routes;
  for (const ApiRoute& route : ApiRoutes()) {
    if (route.has(kPage) && !service.options().page) continue;
    routes.push_back(
        {route.method, route.path, [&service, &route](std::shared_ptr<HttpExchange> exchange) {
           Dispatch(service, route, std::move(exchange));
         }});
  }
  return routes;
}

}  // namespace kvasir
