#include "route/door.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"
#include "base/prometheus_text.h"
#include "base/standard_streams.h"
#include "door/clear_checks.h"
#include "door/metrics.h"
#include "door/model_list.h"
#include "door/ollama_routes.h"
#include "door/ollama_spelling.h"
#include "door/page.h"
#include "io/url.h"
#include "route/children/child_metrics.h"
#include "route/differences.h"
#include "route/error_reply.h"
#include "route/request_lists.h"
#include "store/records/record_numbers.h"
#include "wire/body_fields.h"
#include "wire/router_client.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

void ReplyJson(HttpExchange& exchange, int status, const Json& json) {
  exchange.Reply(status, "application/json", DumpJson(json));
}

std::string TagOfParent(const RouteDoor::Options& options) {
  std::vector<std::string> names;
  for (const HostedModel& model : options.host.models) {
    names.insert(names.end(), model.names.begin(), model.names.end());
    for (const NamedAdapter& adapter : model.adapters) names.push_back(adapter.name);
  }
  return SetupTag(names, !options.api_keys.empty(), options.host.prompts->NamesForTag());
}

// A parent knows aliases that its list does not show. `host` may be null.
std::string ListedName(const ModelHost* host, const Json& entries, const std::string& name) {
  if (host == nullptr || FindModelEntry(entries, name) != nullptr || host->WhyRefused(name))
    return name;
  const std::optional<uint32_t> engine = host->FindNamed(name);
  return engine.has_value() ? host->name(*engine) : name;
}

}  // namespace

struct RouteDoor::Route {
  const char* method;
  const char* path;
  void (RouteDoor::*handler)(const Exchange& exchange) = nullptr;  // nullptr: an engine answers.
  RelayRule rule = 0;
  bool needs_key = true;

  // Whether its requests count towards the limits of their keys.
  bool computes() const {
    return handler == nullptr && std::string_view(method) == "POST" &&
           (rule & (kNoPrompt | kOnlyLooks | kResponseInPath)) == 0;
  }
};

RouteDoor::RouteDoor(const Options& options, const Clock& clock)
    : keys_(options.api_keys),
      responses_(options.responses),
      book_(options),
      version_(options.version),
      fleet_(options, clock),
      lists_(fleet_),
      page_(options.page),
      greets_as_ollama_(options.greets_as_ollama),
      host_(options.host.models.empty()
                ? nullptr
                : std::make_unique<ModelHost>(options.host, fleet_, lists_)),
      setup_tag_(TagOfParent(options)),
      before_relay_(options.before_relay),
      before_list_(options.before_list),
      clears_(fleet_, lists_, prompts_),
      relays_(fleet_, lists_, prompts_, clears_, options.first_token_limit_us, host_.get()),
      health_(fleet_, lists_, clears_, relays_),
      loads_(fleet_) {}

std::vector<HttpRoute> RouteDoor::Routes() {
  constexpr bool kOpen = false;
  std::vector<Route> table = {
      {"POST", "/v1/responses", nullptr, kStoresResponse},
      {"POST", "/responses", nullptr, kStoresResponse},
      {"GET", "/v1/responses"},
      {"POST", "/tokenize", nullptr, kNoPrompt},
      {"POST", "/detokenize", nullptr, kNoPrompt},
      {"POST", "/apply-template", nullptr, kNoPrompt},
      {"POST", "/v1/messages/count_tokens", nullptr, kNoPrompt},
      {"POST", "/v1/responses/input_tokens", nullptr, kNoPrompt},
      {"GET", "/v1/kv", nullptr, kSaltInQuery | kFirstEngine},
      {"GET", "/v1/documents", nullptr, kNoPrompt},
      {"POST", "/v1/kv/find", nullptr, kOnlyLooks},
      {"POST", "/v1/kv/pin", nullptr, kOnOneEngine | kOnlyLooks},
      {"POST", "/v1/kv/unpin", nullptr, kOnOneEngine | kOnlyLooks},
      {"POST", "/v1/kv/clear", nullptr, kNoPrompt},
      {"GET", "/v1/models", &RouteDoor::HandleModels},
      {"GET", "/models", &RouteDoor::HandleModels},
      {"GET", "/v1/models/{id}", &RouteDoor::HandleModel},
      {"GET", "/servers", &RouteDoor::HandleServers},
      {"GET", "/v1/requests", &RouteDoor::HandleRequests},
      {"GET", "/metrics", &RouteDoor::HandleMetrics},
      {"GET", "/health", &RouteDoor::HandleHealth, 0, kOpen},
      {"GET", "/v1/health", &RouteDoor::HandleHealth, 0, kOpen},
      {"GET", "/ready", &RouteDoor::HandleReady, 0, kOpen},
      {"GET", "/version", &RouteDoor::HandleVersion, 0, kOpen},
      // It is the page that asks people for their key.
      {"GET", "/", &RouteDoor::HandlePage, 0, kOpen},
      {"GET", "/page/{id}", &RouteDoor::HandlePage, 0, kOpen},
  };
  if (host_ == nullptr) table.push_back({"DELETE", "/v1/models/{id}", nullptr, kModelInPath});
  for (const char* method : {"GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}) {
    if (host_ != nullptr) break;
    const bool has_body = method[0] == 'P';
    const RelayRule rule = has_body ? kResponseInPath : kResponseInPath | kSaltInQuery;
    table.push_back({method, "/v1/responses/{id}", nullptr, rule});
    table.push_back({method, "/responses/{id}", nullptr, rule});
    table.push_back({method, "/{id}"});
  }
  for (const ApiRoute& own :
       ApiRoutes()) {  // Other paths, such as a browser's guesses, wake no model.
    const auto is_same = [&](const Route& route) {
      return std::string_view(route.method) == own.method &&
             std::string_view(route.path) == own.path;
    };
    if (own.endpoint == ApiEndpoint::kOllamaModels) {
      table.push_back({own.method, own.path, &RouteDoor::HandleOllamaModels});
    } else if (host_ != nullptr && std::ranges::none_of(table, is_same)) {
      table.push_back({own.method, own.path});
    }
  }
  std::erase_if(table, [this](const Route& route) {
    return route.handler == &RouteDoor::HandlePage && !page_ && !greets_as_ollama_;
  });
  std::vector<HttpRoute> routes;
  routes.reserve(table.size());
  for (const Route& route : table) {
    routes.push_back({route.method, route.path,
                      [this, route](const Exchange& exchange) { Receive(route, exchange); }});
  }
  return routes;
}

std::optional<ApiError> RouteDoor::RefusalOf(const Route& route, const HttpRequest& request,
                                             bool has_key, bool may_route) const {
  if (fleet_.HasSent(request)) {
    ApiError error = NotAvailable("The router has itself in its list of servers");
    error.status = kLoopDetected;
    return error;
  }
  if (host_ != nullptr) {
    if (auto error = CheckRouterFields(request, setup_tag_, may_route)) return error;
  }
  if (route.needs_key && !has_key) return InvalidApiKey();
  const bool is_work = route.handler == nullptr || route.handler == &RouteDoor::HandleReady;
  if (draining_ && is_work && !relays_.TakesBack(request))
    return NotAvailable("The server is shutting down");
  return std::nullopt;
}

// The HTTP server chooses between two keys that this process checks. If only the engines check keys,
// they are asked, because the router's questions and marks must use the key that counts there.
void RouteDoor::Receive(const Route& route, const Exchange& exchange) {
  const HttpRequest& request = exchange->request();
  const bool engines_choose = keys_.empty() && host_ == nullptr && route.needs_key;
  if (!engines_choose || !HasSecondKey(request)) return Dispatch(route, exchange);
  lists_.CheckKey(std::string(ShownKey(request)), [this, route, exchange](bool is_unknown) {
    if (is_unknown) exchange->mutable_headers().Remove("Authorization");
    Dispatch(route, exchange);
  });
}

void RouteDoor::Dispatch(const Route& route, const Exchange& exchange) {
  const HttpRequest& request = exchange->request();
  NormalizeOllamaBody(request.path, exchange->mutable_body());
  const std::optional<uint32_t> key = keys_.Find(request);
  const ApiKeys::Account account = key.has_value() ? keys_.account(*key) : ApiKeys::Account();
  const bool has_key = keys_.empty() || key.has_value();
  const bool serves_router = host_ != nullptr && has_key && account.may_route;
  const bool is_metered =
      route.computes() ||
      (account.meter != nullptr && route.handler == nullptr && MayLinkImage(request.body));
  // A draining parent only takes back answers that their keys were allowed to begin.
  const std::shared_ptr<RoutedRequest> routed = book_.Open(
      *exchange, route.path, serves_router ? NameWithClient(account.name, request) : account.name,
      is_metered && !draining_ ? account.meter : nullptr);
  routed->tenant = key.value_or(0);
  if (host_ != nullptr) {
    exchange->reply_headers().Add(kSetupField, setup_tag_);
    routed->is_from_router = serves_router && request.headers.Find(kRouterField) != nullptr;
    routed->added_headers = keys_.HeadersForChild(request, key);
    routed->client = std::hash<std::string>()(RouterClientOf(request).id);
    routed->prompt_access = keys_.PromptAccessOf(routed->tenant, request);
    if (!is_metered) routed->load_meter = account.meter;
  }
  if (!account.page_mark.empty()) exchange->reply_headers().Add(kChatsField, account.page_mark);
  routed->key_group = account.key_group;
  if (account.min_priority.has_value())
    routed->added_headers.Add(kMinPriorityField, std::to_string(*account.min_priority));
  if (!routed->error.has_value())
    routed->error = RefusalOf(route, request, has_key, account.may_route);
  if (routed->error.has_value()) return ReplyRouteError(*exchange, *routed->error);
  if (std::string_view(route.path) == "/v1/kv/clear" && !BeginClear(exchange, routed.get())) return;
  if (before_list_ &&
      (route.handler == &RouteDoor::HandleModels || route.handler == &RouteDoor::HandleModel ||
       (route.handler == &RouteDoor::HandleOllamaModels && request.path != "/api/ps"))) {
    return before_list_(request, std::bind_front(route.handler, this, exchange));
  }
  if (route.handler != nullptr) return (this->*route.handler)(exchange);
  if (host_ != nullptr && UnloadIfAsked(*exchange, *routed)) return;
  const auto relay = [this, exchange, rule = route.rule, routed] {
    // The key may have ended while a parent has looked for a model or a response.
    if (!keys_.empty() && !keys_.Find(exchange->request()).has_value())
      return ReplyRouteError(*exchange, InvalidApiKey());
    relays_.Pass(exchange, rule, routed);
  };
  if (host_ != nullptr) routed->fields = ReadBodyFields(request.body);
  before_relay_ ? before_relay_(exchange, *routed, relay) : relay();
}

void RouteDoor::SetEngines(std::vector<EngineAddress> engines) {
  fleet_.upstream().Post([this, engines = std::move(engines)] { fleet_.SetEngines(engines); });
}

// In one step, so that no request meets a new key whose identity the fleet does not know yet.
void RouteDoor::SetKeys(const std::vector<KeyEntry>& keys, const std::string& file_problem) {
  fleet_.upstream().Post([this, keys, file_problem] {
    keys_.Replace(keys, file_problem);
    fleet_.SetKeys(keys);
    relays_.EndResponsesWithoutKey(keys_);
  });
}

void RouteDoor::ReadMetrics(std::function<void(std::string text)> done) {
  fleet_.upstream().Post([this, done = std::move(done)] {
    CollectMetrics(std::nullopt, {/*is_unlimited=*/true}, done);
  });
}

void RouteDoor::OnTime() {
  fleet_.upstream().Post([this] {
    fleet_.upstream().OnTime();
    if (host_ != nullptr) host_->OnTime();
    health_.OnTime();
    loads_.OnTime();
    if (draining_ && relays_.empty()) must_listen_.store(false);
  });
}

void RouteDoor::SignalChildren(int number) {
  fleet_.upstream().Post([this, number] { host_->SignalAll(number); });
}

void RouteDoor::StopChildren() {
  fleet_.upstream().Post([this] { host_->StopAll(); });
}

void RouteDoor::BeginDrain() {
  fleet_.upstream().Post([this] {
    draining_ = host_ != nullptr;
    relays_.HandOver(keys_);
  });
}

void RouteDoor::CutRequests() {
  fleet_.upstream().Post([this] {
    relays_.FailAll(NotAvailable("The server is shutting down"));
    clears_.LogMissed();
  });
}

void RouteDoor::Close() {
  fleet_.upstream().Post([this] { fleet_.upstream().Close(); });
}

bool RouteDoor::BeginClear(const Exchange& exchange, RoutedRequest* routed) {
  const HttpRequest& request = exchange->request();
  KvClearRequest clear;
  std::optional<ApiError> error = ParseKvClearRequest(request.body, request.query, &clear);
  // A router without keys leaves an admin's clear to its servers.
  const bool knows_owner = clear.key.empty() || !keys_.empty() || host_ != nullptr;
  if (!error.has_value() && !clear.key.empty() && knows_owner)
    error = FindClearedKey(keys_, request, clear.key, &routed->tenant);
  if (error.has_value()) {
    ReplyRouteError(*exchange, *error);
    return false;
  }
  const ApiKeys::Account owner = keys_.account(routed->tenant);
  if (knows_owner)
    relays_.ClearAbandoned(request, clear, keys_.empty() ? ShownKey(request) : owner.identity);
  if (host_ == nullptr)
    clears_.Handle(exchange, clear, owner,
                   MayClearPrompts(keys_, keys_.Find(request).value_or(0), request));
  return host_ != nullptr;
}

bool RouteDoor::IsAdmin(const HttpRequest& request) const {
  const std::optional<uint32_t> key = keys_.Find(request);
  return key.has_value() && keys_.IsAdmin(*key, request);
}

void RouteDoor::CollectModels(const HttpRequest& request, bool with_other_names,
                              const PromptLists::OnEntries& done) {
  const std::optional<uint32_t> key = keys_.Find(request);
  if (host_ == nullptr) {
    auto client =
        PromptLists::Client::Of(request, key.has_value() ? keys_.account(*key).key_group : "");
    client.shown_prompt = request.method == "POST" ? OllamaModelOf(request.body)
                                                   : QueryValue(request.query, "text_of");
    client.shown_prompt.resize(
        std::min(client.shown_prompt.size(), kMaxPromptNameBytes + sizeof ":latest"));
    return WantsPromptsListed(request) ? prompts_.Collect(client, done)
                                       : lists_.Collect(client.key, done);
  }
  Json entries = host_->Entries(request.headers.Find(kRouterField) != nullptr, with_other_names);
  // The key may have been removed while the parent has searched for models.
  const PromptAccess access = key.has_value() || keys_.empty()
                                  ? keys_.PromptAccessOf(key.value_or(0), request)
                                  : PromptAccess();
  host_->prompts().AppendEntries(request, access, &entries);
  done(entries);
}

// If there is no entry to show, an engine or the relay says why: a wrong key, no server, no such model.
void RouteDoor::HandleModels(const Exchange& exchange) {
  if (exchange->request().headers.Find(kBatchField) != nullptr) {
    // A parent's children share one machine.
    const std::string model = QueryValue(exchange->request().query, "model");
    const size_t count = host_ != nullptr ? 1 : fleet_.roster().Candidates(model, {}).size();
    exchange->reply_headers().Add(kServersField, std::to_string(std::max<size_t>(count, 1)));
  }
  CollectModels(
      exchange->request(), /*with_other_names=*/false, [this, exchange](const Json& entries) {
        if (host_ == nullptr && entries.empty()) return relays_.Pass(exchange, 0);
        const bool has_prompts = host_ != nullptr ? !host_->prompts().empty() : prompts_.exist();
        TellRouterFeatures(exchange->request(), has_prompts, &exchange->reply_headers());
        // From a parent's profile at the top, `kvasir batch` learns that there is one model.
        const bool has_one = host_ != nullptr && !entries.empty() &&
                             entries[0].contains("kvasir") && host_->Engines().size() == 1;
        exchange->Reply(200, "application/json",
                        FormatModelList(exchange->request(), entries,
                                        has_one ? &entries[0]["kvasir"] : nullptr));
      });
}

void RouteDoor::HandleModel(const Exchange& exchange) {
  const auto reply = [this, exchange](const Json& entries) {
    const std::string name = ListedName(host_.get(), entries, exchange->request().path_parameter);
    if (const Json* const entry = FindModelEntry(entries, name))
      return exchange->Reply(200, "application/json", FormatModel(exchange->request(), *entry));
    if (host_ == nullptr) return relays_.Pass(exchange, kModelInPath);
    ReplyRouteError(*exchange, host_->UnknownModel(exchange->request().path_parameter));
  };
  CollectModels(exchange->request(), /*with_other_names=*/true, reply);
}

// Engines without cards may be Ollama itself, so they answer for themselves.
void RouteDoor::HandleOllamaModels(const Exchange& exchange) {
  const auto reply = [this, exchange](const Json& entries) {
    const auto has_card = [](const Json& entry) { return entry.contains(kCardMember); };
    if (host_ == nullptr && std::ranges::none_of(entries, has_card))
      return relays_.Pass(exchange, 0);
    const std::string name = OllamaModelOf(exchange->request().body);
    OllamaAnswer answer =
        AnswerOllamaRoute(exchange->request(), ListedName(host_.get(), entries, name), entries);
    if (!answer.error.has_value())
      return exchange->Reply(200, answer.content_type, std::move(answer.body));
    std::optional<ApiError> refusal;
    if (host_ != nullptr && answer.error->status == 404) refusal = host_->WhyRefused(name);
    ReplyRouteError(*exchange, refusal.value_or(*answer.error));
  };
  const bool names_model = exchange->request().method == "POST";
  CollectModels(exchange->request(), /*with_other_names=*/names_model, reply);
}

bool RouteDoor::UnloadIfAsked(HttpExchange& exchange, const RoutedRequest& routed) {
  const HttpRequest& request = exchange.request();
  if (OllamaAskOf(request.path, request.body) != OllamaAsk::kUnload) return false;
  const std::string name = OllamaModelOf(request.body);
  const std::optional<uint32_t> engine = host_->Find(host_->ModelOf(name, routed.prompt_access));
  if (!engine.has_value() || host_->WhyRefused(name).has_value()) return false;
  host_->SleepWhenIdle(*engine, routed);
  exchange.Reply(
      200, "application/json",
      FormatOllamaLoad(request.path, host_->ReplyName(*engine, name), OllamaAsk::kUnload));
  return true;
}

void RouteDoor::HandleServers(const Exchange& exchange) {
  lists_.FindVisible(std::string(ShownKey(exchange->request())),
                     [this, exchange](const std::vector<uint32_t>& engines, const auto&) {
                       ReplyJson(*exchange, 200, DescribeEngines(fleet_, engines));
                     });
}

void RouteDoor::HandleRequests(const Exchange& exchange) {
  if (host_ != nullptr) return ListRequestsOfChildren(*host_, keys_, exchange);
  lists_.FindVisible(std::string(ShownKey(exchange->request())),
                     [this, exchange](const auto& visible, const auto& silent) {
                       ListRequestsOfServers(fleet_, visible, silent, IsAdmin(exchange->request()),
                                             exchange);
                     });
}

uint32_t RouteDoor::WorkingEngineCount() const {
  uint32_t count = 0;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    if (fleet_.state(engine).listed && fleet_.state(engine).working) ++count;
  }
  return count;
}

void RouteDoor::HandleHealth(const Exchange& exchange) {
  const uint32_t working = WorkingEngineCount();
  const bool works = working > 0 || host_ != nullptr;
  Json health = {{"status", works ? "ok" : "no server answers"}, {"engines", working}};
  const bool has_key = keys_.empty() || keys_.Find(exchange->request()).has_value();
  if (host_ != nullptr) {
    health["stores"] = host_->Stores(has_key);
    const HttpRequest& request = exchange->request();
    std::optional<PromptAccess> access;
    if (has_key) access = keys_.PromptAccessOf(keys_.Find(request).value_or(0), request);
    host_->prompts().AddToHealth(access, &health);
  }
  if (const std::string problem = responses_ ? responses_().problem : ""; !problem.empty())
    health["stores"]["responses"] = HealthOfStore(problem, has_key);
  if (const std::string problem = keys_.file_problem(); !problem.empty())
    health["key_file"] = problem;
  ReplyJson(*exchange, works ? 200 : 503, health);
}

void RouteDoor::HandleReady(const Exchange& exchange) {
  if (host_ == nullptr && WorkingEngineCount() == 0)
    return ReplyRouteError(*exchange, NoServerAnswers());
  ReplyJson(*exchange, 200, {{"status", "ready"}});
}

void RouteDoor::HandleVersion(const Exchange& exchange) {
  ReplyJson(*exchange, 200, {{"version", version_}});
}

void RouteDoor::HandlePage(const Exchange& exchange) {
  const std::string& file = exchange->request().path_parameter;
  const std::string* const accepted = exchange->request().headers.Find("Accept");
  const bool wants_page = page_ && accepted != nullptr && accepted->find("text/html") != file.npos;
  if (greets_as_ollama_ && file.empty() && !wants_page)
    return exchange->Reply(200, "text/plain", "Ollama is running", {{"Vary", "Accept"}});
  const char* const first = host_ == nullptr ? "router.html" : "index.html";
  if (page_ && ReplyPageFile(*exchange, file.empty() ? first : file)) return;
  exchange->Reply(404, "text/plain", "There is no such file.\n");
}

void RouteDoor::HandleMetrics(const Exchange& exchange) {
  const std::optional<uint32_t> key = keys_.Find(exchange->request());
  std::optional<std::string> only_key =
      key.has_value() ? NameWithClient(keys_.account(*key).name, exchange->request()) : "";
  if (IsAdmin(exchange->request())) only_key.reset();
  const auto reply = [exchange](std::string text) {
    exchange->Reply(200, PrometheusText::kContentType, std::move(text));
  };
  const std::string model = QueryValue(exchange->request().query, "model");
  const PromptAccess access = only_key.has_value()
                                  ? keys_.PromptAccessOf(key.value_or(0), exchange->request())
                                  : PromptAccess{/*is_unlimited=*/true};
  if (host_ == nullptr || model.empty()) return CollectMetrics(only_key, access, reply);
  const std::optional<uint32_t> engine = host_->Find(
      host_->ModelOf(model, keys_.PromptAccessOf(key.value_or(0), exchange->request())));
  if (!engine.has_value()) return ReplyRouteError(*exchange, ModelNotFound(Excerpt(model)));
  ReadChildMetrics(*host_, fleet_, engine, reply);
}

void RouteDoor::CollectMetrics(const std::optional<std::string>& only_key,
                               const PromptAccess& access,
                               const std::function<void(std::string text)>& done) {
  const std::string own = MetricsText(only_key);
  if (host_ == nullptr) return done(own);
  PrometheusText prompts;
  host_->prompts().AppendMetrics(access, &prompts);
  ReadChildMetrics(
      *host_, fleet_, std::nullopt,
      [all = own + prompts.Take(), done](const std::string& text) { done(all + text); });
}

std::string RouteDoor::MetricsText(const std::optional<std::string>& only_key) {
  const TimeUs now = fleet_.Now();
  const auto numbers = [&](uint32_t i) { return fleet_.chooser().numbers(i, now); };
  const auto counts = [&](uint32_t i) { return fleet_.engine(i).counts; };
  PrometheusText text;
  AppendCertificateExpiry(server_->counters(), &text);
  const auto for_engines = [&](const char* name, MetricType type, const char* help, auto value) {
    text.Begin(name, type, help);
    for (uint32_t i = 0; i < fleet_.size(); ++i) {
      // Those that have left the list are shown until their last request ends.
      if (!fleet_.state(i).listed && numbers(i).in_flight == 0) continue;
      text.Sample(value(i), {{"engine", fleet_.url(i)}});
    }
  };
  using enum MetricType;
  for_engines("kvasir_route_engine_up", kGauge, "1 if the engine gets requests", [&](uint32_t i) {
    return fleet_.state(i).working && fleet_.state(i).listed ? 1 : 0;
  });
  for_engines("kvasir_route_in_flight", kGauge, "Requests that the engine works on",
              [&](uint32_t i) { return numbers(i).in_flight; });
  for_engines("kvasir_route_foreign_requests", kGauge,
              "Requests at the engine that did not pass through this router",
              [&](uint32_t i) { return numbers(i).foreign; });
  for_engines("kvasir_route_pending_seconds", kGauge,
              "Estimated prefill time of the prompts that wait there",
              [&](uint32_t i) { return static_cast<double>(numbers(i).pending_us) * 1e-6; });
  // A parent passes on the gauges of its models themselves.
  if (host_ == nullptr) {
    text.Begin("kvasir_route_utilization", kGauge, "kvasir_engine_utilization of a working engine");
    for (uint32_t i = 0; i < fleet_.size(); ++i) {
      const std::optional<double> utilization = fleet_.engine(i).load.utilization;
      if (!utilization.has_value() || !fleet_.state(i).listed || !fleet_.state(i).working) continue;
      text.Sample(*utilization, {{"engine", fleet_.url(i)}});
    }
  }
  for_engines("kvasir_route_prompt_bytes_per_second", kGauge, "Prefill throughput",
              [&](uint32_t i) { return numbers(i).speed * 1e6; });
  for_engines("kvasir_route_requests_total", kCounter, "Requests sent to the engine",
              [&](uint32_t i) { return counts(i).requests; });
  for_engines("kvasir_route_failures_total", kCounter,
              "Requests that the engine did not answer, or only with an error",
              [&](uint32_t i) { return counts(i).failures; });
  for_engines("kvasir_route_prompt_tokens_total", kCounter, "Prompt tokens, as reported in replies",
              [&](uint32_t i) { return counts(i).prompt_tokens; });
  for_engines("kvasir_route_cached_tokens_total", kCounter, "Prompt tokens that were cached",
              [&](uint32_t i) { return counts(i).cached_tokens; });
  for_engines("kvasir_route_answer_tokens_total", kCounter,
              "Output tokens, as reported in replies, or else counted from their events",
              [&](uint32_t i) { return counts(i).answer_tokens; });
  for_engines("kvasir_route_missed_clears", kGauge, "Clears that wait for the engine",
              [&](uint32_t i) { return clears_.missed_count(i); });
  relays_.AppendMetrics(&text);
  AppendLogMetrics("kvasir_route", &text);
  if (host_ != nullptr) host_->AppendMetrics(&text);
  if (responses_ != nullptr) responses_().AppendTo(&text);
  text.Gauge("kvasir_route_known_chunks", "Chunks of text in the prefix tree",
             fleet_.chooser().chunk_count());
  book_.AppendMetrics(keys_.ListedNames(), only_key, host_ != nullptr, &text);
  return text.Take();
}

}  // namespace kvasir
