#include "route/relay_request.h"

#include <algorithm>

#include "door/ollama_routes.h"
#include "io/url.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/responses/history.h"
#include "wire/client_mark.h"
#include "wire/frames.h"
#include "wire/router_client.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

// Called for a member's request, so that a group from a reloaded key file gets the warning too.
void WarnIfKeyGroupIsIgnored(Fleet& fleet, uint32_t number) {
  Fleet::Engine& engine = fleet.engine(number);
  const bool is_known = fleet.state(number).models.has_value();
  if (!is_known || engine.traits.is_kvasir || engine.was_warned_of_key_groups) return;
  engine.was_warned_of_key_groups = true;
  fleet.options().log(fmt::format(
      "warning: {} does not know groups of keys (cache= in the key file), so their members share "
      "no KV there",
      fleet.url(number)));
}

}  // namespace

// Fields that concern one connection only, or that HttpUpstream and HttpServer write themselves. The
// router must be able to read answers, so that they may not be compressed. It has checked Origin
// itself, and an engine would not know the router's own page.
bool IsOfConnection(std::string_view name) {
  for (const std::string_view own : {"Host",
                                     "Content-Length",
                                     "Transfer-Encoding",
                                     "Connection",
                                     "Keep-Alive",
                                     "Expect",
                                     "TE",
                                     "Trailer",
                                     "Upgrade",
                                     "Proxy-Connection",
                                     "X-Request-Id",
                                     "Accept-Encoding",
                                     "Origin",
                                     kSetupField,
                                     kParentField,
                                     kKeyField,
                                     kContextField,
                                     kRouterField,
                                     kRetryField,
                                     kWaitedField,
                                     kClientField,
                                     kKeyGroupField,
                                     kAllClientsField,
                                     kPromptsField,
                                     kReplyField}) {
    if (EqualsIgnoreCase(name, own)) return true;
  }
  return false;
}

void RelayRequest::Read(const Fleet& fleet) {
  if (routed->is_from_router) {
    begun = body.substr(0, NumberIn(http.headers, kRouterField).value_or(0));
    retry_age_us = NumberIn(http.headers, kRetryField);
  }
  body.erase(0, begun.size());
  fields = routed->fields.has_value() && begun.empty() ? routed->fields : ReadBodyFields(body);
  const OllamaAsk ask = OllamaAskOf(http.path, body);
  routed->keep_us = OllamaKeepAliveOf(http.path, body);
  generates = ask == OllamaAsk::kChat || ask == OllamaAsk::kCompletion;
  if (fields.has_value()) {
    model = fields->model;
    response_id = fields->previous_response_id;
    if (!Has(kNoPrompt))
      route = ReadRouteRequest(body, fleet.IdentityOf(client_key), /*streams_by_default=*/generates,
                               fleet.KvOwnerOf(model), kRouteChunkBytes, routed->key_group);
  }
  const std::string& parameter = http.path_parameter;
  if (model.empty()) model = Has(kModelInPath) ? parameter : QueryValue(http.query, "model");
  if (Has(kResponseInPath)) response_id = parameter.substr(0, parameter.find('/'));
  for (const char* end : {"/completions", "/messages", "/responses", "/infill"}) {
    generates |= http.path.ends_with(end);
  }
  if (generates && route.stream) {
    origin = routed->is_from_router ? ReadReplyOrigin(http.headers) : NewReplyOrigin();
  }
  if (!Has(kOnlyLooks))
    routed->Expect(
        route.prompt.size,
        generates ? route.answer_count * std::min(route.max_tokens, kExpectedAnswerTokens) : 0);
}

void RelayRequest::SeekItem() {
  if (!response_id.empty() || http.path.find("/responses") == std::string::npos) return;
  const std::string id = ResponseOfItem(LastItemReference(body));
  needs_item = IsResponseId(id);
  if (needs_item) response_id = id;
}

std::optional<ApiError> RelayRequest::Aim(Fleet& fleet, uint32_t engine,
                                          RelayTarget* target) const {
  const Fleet::Traits& traits = fleet.engine(engine).traits;
  *target = {engine, traits.is_kvasir, traits.setup_tag};
  target->client = ToldClient::For(fleet, engine, client_key, RouterClientOf(http),
                                   routed->key_name, routed->key_group);
  if (!routed->key_group.empty()) WarnIfKeyGroupIsIgnored(fleet, engine);
  if (!fleet.NeedsMark(engine, client_key)) return std::nullopt;
  // An engine that has not answered yet may need no mark. A Kvasir server then says so with its tag.
  if (traits.setup_tag.empty() && !fleet.state(engine).models.has_value())
    target->setup_tag = kUnknownSetupTag;
  if (traits.cache_salt == Fleet::Traits::Salt::kRefused) return std::nullopt;
  if (Has(kSaltInQuery)) {
    KvListRequest list;
    std::optional<ApiError> error = ParseKvListRequest(http.query, &list);
    target->mark = ClientMark(fleet.IdentityOf(client_key), list.cache_salt);
    return error;
  }
  if (!fields.has_value()) {
    const std::string* type = http.headers.Find("Content-Type");
    if (body.empty() || (type != nullptr && type->starts_with("multipart/"))) return std::nullopt;
    return BadField("", "The request body must be a JSON object, in UTF-8");
  }
  const std::optional<std::string>& salt = fields->cache_salt;
  if (!salt.has_value()) return BadField("cache_salt", "'cache_salt' must be a string");
  target->mark = ClientMark(fleet.IdentityOf(client_key), *salt);
  return std::nullopt;
}

HttpClientRequest RelayRequest::For(Fleet& fleet, const RelayTarget& target,
                                    std::string_view bookmarks) const {
  const EngineAddress& engine = fleet.engine(target.engine).address;
  const bool is_marked = !target.mark.empty();
  HttpClientRequest sent = {http.method, engine.url.path + http.target, routed->added_headers,
                            is_marked && !Has(kSaltInQuery) && fields.has_value()
                                ? WithMark(body, *fields, target.mark)
                                : body};
  if (is_marked && Has(kSaltInQuery)) {  // The last salt in a query counts.
    sent.target =
        fmt::format("{}?{}&cache_salt={}", sent.target.substr(0, sent.target.find_first_of("?#")),
                    http.query, target.mark);
  }
  if (bookmarks.empty()) bookmarks = begun;
  sent.body.insert(0, bookmarks);
  HttpHeaders& headers = sent.headers;
  for (const auto& [name, value] : http.headers) {
    const bool is_key =
        EqualsIgnoreCase(name, "Authorization") || EqualsIgnoreCase(name, "X-Api-Key");
    if (!IsOfConnection(name) && (engine.key.empty() || !is_key)) headers.Add(name, value);
  }
  headers.Add("X-Request-Id", http.request_id);
  fleet.Sign(&headers);
  if (!target.setup_tag.empty()) headers.Add(kSetupField, target.setup_tag);
  // An open server that the router does not know yet would give a nameless client every named prompt.
  if (target.is_kvasir || !fleet.state(target.engine).models.has_value())
    target.client.AddTo(&headers);
  if (target.is_kvasir) {
    if (http.method == "POST") headers.Add(kRouterField, std::to_string(bookmarks.size()));
    const auto waited_us = static_cast<uint64_t>(SteadyClock().Now() - http.received_us);
    if (retry_age_us.has_value())
      headers.Add(kRetryField, std::to_string(*retry_age_us + waited_us));
    if (!fleet.options().parent_pass.empty()) headers.Add(kWaitedField, std::to_string(waited_us));
    if (!weights.empty()) headers.Add(kWeightsField, weights);
    if (needs_item) headers.Add(kNeedsItemField, "1");
    if (origin.has_value()) headers.Add(kReplyField, FormatReplyOrigin(*origin));
  }
  // Clients of Anthropic's API use a field of their own.
  const bool own_field = http.headers.Find("X-Api-Key") != nullptr;
  if (!engine.key.empty() && own_field) headers.Add("X-Api-Key", engine.key);
  if (!engine.key.empty() && !own_field) headers.Add("Authorization", "Bearer " + engine.key);
  return sent;
}

}  // namespace kvasir
