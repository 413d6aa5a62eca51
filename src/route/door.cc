#include "route/door.h"

#include <algorithm>
#include <charconv>
#include <nlohmann/json.hpp>
#include <optional>
#include <random>
#include <utility>

#include "api/error.h"
#include "api/page.h"
#include "api/routes.h"
#include "base/check.h"
#include "base/json.h"
#include "base/json_shape.h"

namespace kvasir {
namespace {

constexpr size_t kMostAttempts = 3;  // So that a request that kills engines does not kill all.
// Answers up to this length are sent as a whole.
constexpr uint64_t kMostWholeBytes = 64 << 20;
// Reading from an engine pauses while the client has more than this to read.
constexpr size_t kMostQueuedBytes = 256 << 10;
// Replies to the router's own questions are short.
constexpr size_t kMostAskedBytes = 4 << 20;
constexpr size_t kUsageBytes = 2048;  // The end of an answer, which has its usage.
// A stream has about this many events besides those with a token each.
constexpr uint64_t kOtherEvents = 4;
// After so many checks without a reply, an engine loses the requests that it still holds.
constexpr uint32_t kHungAfter = 3;
// Between two health checks of an engine that works. Hosted ones count requests.
constexpr TimeUs kCheckUs = 2'000'000;
constexpr TimeUs kHostedCheckUs = 30'000'000;

// Fields that concern one connection only, or that HttpUpstream and HttpServer write themselves. The
// router must be able to read answers, so that they may not be compressed.
bool IsOfConnection(std::string_view name) {
  for (const std::string_view own :
       {"Host", "Content-Length", "Transfer-Encoding", "Connection", "Keep-Alive", "Expect", "TE",
        "Trailer", "Upgrade", "Proxy-Connection", "X-Request-Id", "Accept-Encoding"}) {
    if (EqualsIgnoreCase(name, own)) return true;
  }
  return false;
}

// Server-sent comments say only that the server is alive.
bool IsComment(std::string_view piece) {
  return piece.starts_with(':') && piece.find("\ndata:") == std::string_view::npos &&
         piece.find("\nevent:") == std::string_view::npos;
}

uint64_t CountEvents(std::string_view piece) {
  constexpr std::string_view kData = "\ndata:";
  uint64_t count = piece.starts_with(kData.substr(1)) ? 1 : 0;
  for (size_t at = 0; (at = piece.find(kData, at)) != std::string_view::npos; ++at) ++count;
  return count;
}

std::optional<uint64_t> NumberIn(const HttpHeaders& headers, std::string_view name) {
  const std::string* text = headers.Find(name);
  uint64_t number = 0;
  if (text == nullptr) return std::nullopt;
  const auto read = std::from_chars(text->data(), text->data() + text->size(), number);
  return read.ec == std::errc() ? std::optional(number) : std::nullopt;
}

// The entries of a reply to GET /v1/models. Each has an id.
std::vector<Json> ModelsIn(const std::string& reply) {
  std::vector<Json> models;
  if (!HasSaneShape(reply)) return models;
  const Json json = ReadJson(reply);
  if (!json.is_object() || !json.contains("data")) return models;
  for (const Json& model : json["data"]) {
    if (model.is_object() && model.contains("id") && model["id"].is_string())
      models.push_back(model);
  }
  return models;
}

constexpr int kLoopDetected = 508;

bool MayAnotherDoIt(int status) {
  return status == 429 || status == 502 || status == 503 || status == kLoopDetected;
}

}  // namespace

// One request on its way through the router. Kept alive by the events of its call.
class RouteDoor::Relay : public std::enable_shared_from_this<RouteDoor::Relay> {
 public:
  Relay(RouteDoor* door, std::shared_ptr<HttpExchange> exchange)
      : door_(door), exchange_(std::move(exchange)) {
    door_->relays_.insert(this);
  }
  ~Relay() { door_->relays_.erase(this); }

  void Begin() {
    const HttpRequest& request = exchange_->request();
    send_.method = request.method;
    send_.body = exchange_->TakeBody();
    if (request.method == "POST" && request.path.starts_with("/v1/")) {
      const std::string* key = request.headers.Find("Authorization");
      route_ = ReadRouteRequest(send_.body, key != nullptr ? *key : "");
    }
    exchange_->OnDisconnect([weak = weak_from_this()] {
      if (const auto self = weak.lock()) self->Leave();
    });
    TryNext();
  }

  // The engine does not seem to work any more.
  void LeaveEngine(uint32_t engine) {
    if (!call_.has_value() || call_->engine != engine) return;
    const auto self = shared_from_this();
    Leave();
    ++door_->counts_[engine].failures;
    answered_ ? GiveUp() : TryNext();
  }

 private:
  // Many clients leave at [DONE], which may come before the end of the response.
  void Leave() {
    door_->upstream_->Cancel(call_id_);
    EndCall(ReadRouteUsage(tail_));
  }

  void EndCall(const RouteUsage& usage) {
    if (!call_.has_value()) return;
    Counts& counts = door_->counts_[call_->engine];
    counts.prompt_tokens += usage.prompt_tokens;
    counts.cached_tokens += usage.cached_tokens.value_or(0);
    CountAnswer(usage.answer_tokens);
    door_->chooser_.OnEnd(*call_, usage);
    call_.reset();
  }

  // The engine has written at least so many tokens of this answer.
  void CountAnswer(uint64_t tokens) {
    if (tokens <= answer_tokens_) return;
    door_->counts_[call_->engine].answer_tokens += tokens - std::exchange(answer_tokens_, tokens);
  }

  void TryNext() {
    whole_.clear();  // Drops the reply of an engine that failed.
    std::vector<uint32_t> engines;
    if (tried_.size() < kMostAttempts) engines = door_->roster_.Candidates(route_.model, tried_);
    if (engines.empty()) return GiveUp();
    const TimeUs now = door_->clock_.Now();
    const EngineChooser::Choice choice = door_->chooser_.Choose(route_.prompt, engines, now);
    const TimeUs limit = door_->options_.first_token_limit_us;
    if (limit > 0 && tried_.empty() && choice.measured && choice.first_token_us > limit) {
      return Refuse(choice.first_token_us - limit);
    }
    if (!tried_.empty()) ++door_->retries_;
    tried_.push_back(choice.engine);
    ++door_->counts_[choice.engine].requests;
    call_ = door_->chooser_.Send(route_.prompt, choice, route_.stream, now);
    Send();
  }

  void Send() {
    HttpCallEvents events;
    events.on_head = [self = shared_from_this()](const HttpResponse& head) { self->OnHead(head); };
    events.on_body = [self = shared_from_this()](const HttpResponse& head, std::string_view piece) {
      return self->OnBody(head, piece);
    };
    events.on_end = [self = shared_from_this()](StatusOr<HttpResponse> response) {
      self->OnEnd(std::move(response));
    };
    const Engine& engine = door_->engines_[call_->engine];
    send_.target = engine.url.path + exchange_->request().target;
    send_.headers = HeadersFor(engine);
    call_id_ = door_->upstream_->Send(engine.url, send_, std::move(events));
  }

  HttpHeaders HeadersFor(const Engine& engine) const {
    const HttpRequest& request = exchange_->request();
    HttpHeaders headers;
    for (const auto& [name, value] : request.headers) {
      const bool is_key =
          EqualsIgnoreCase(name, "Authorization") || EqualsIgnoreCase(name, "X-Api-Key");
      if (!IsOfConnection(name) && (engine.key.empty() || !is_key)) headers.Add(name, value);
    }
    headers.Add("X-Request-Id", request.request_id);
    headers.Add("Via", door_->via_);
    // Clients of Anthropic's API use a field of their own.
    const bool own_field = request.headers.Find("X-Api-Key") != nullptr;
    if (!engine.key.empty() && own_field) headers.Add("X-Api-Key", engine.key);
    if (!engine.key.empty() && !own_field) headers.Add("Authorization", "Bearer " + engine.key);
    return headers;
  }

  void OnHead(const HttpResponse& head) {
    door_->heard_at_[call_->engine] = door_->clock_.Now();
    const std::optional<uint64_t> pending_ms = NumberIn(head.headers, "X-Kvasir-Pending-Ms");
    if (!pending_ms.has_value()) return;
    const TimeUs pending_us = static_cast<TimeUs>(std::min<uint64_t>(*pending_ms, 1 << 30)) * 1000;
    door_->chooser_.OnReport(*call_, pending_us, door_->clock_.Now());
  }

  bool OnBody(const HttpResponse& head, std::string_view piece) {
    const TimeUs now = door_->clock_.Now();
    door_->heard_at_[call_->engine] = now;
    NoteTail(piece);
    const std::optional<uint64_t> length = NumberIn(head.headers, "Content-Length");
    if (length.has_value() && *length <= kMostWholeBytes) {
      whole_.append(piece);
      return true;
    }
    if (!answered_ && !IsComment(piece)) {
      answered_ = true;
      send_ = {};
      if (route_.stream) door_->chooser_.OnAnswer(&*call_, now);
    }
    events_ += CountEvents(piece);
    if (events_ > kOtherEvents) CountAnswer(events_ - kOtherEvents);
    if (!std::exchange(opened_, true)) {
      exchange_->StartStream(head.status, TypeOf(head), HeadersOf(head));
    }
    exchange_->Write(std::string(piece));
    if (exchange_->queued_bytes() <= kMostQueuedBytes) return true;
    exchange_->OnFlushed([weak = weak_from_this(), id = call_id_] {
      if (const auto self = weak.lock()) self->door_->upstream_->Resume(id);
    });
    return false;
  }

  void OnEnd(StatusOr<HttpResponse> response) {
    if (!response.ok()) {
      if (response.status().code() == StatusCode::kAborted) return Send();
      const uint32_t engine = call_->engine;
      EndCall({});
      ++door_->counts_[engine].failures;
      if (!door_->IsOnlyLate(engine, response.status())) {
        door_->Failed(engine, /*by_check=*/false, MessageOf(response.status()));
      }
      return answered_ ? GiveUp() : TryNext();
    }
    if (response->status < 500) door_->roster_.OnReply(call_->engine, door_->clock_.Now());
    if (!whole_.empty()) response->body = std::exchange(whole_, {});
    NoteTail(response->body);
    const RouteUsage usage = ReadRouteUsage(tail_);
    // If there was nothing to write, such as for an embedding, all this time went into reading.
    if (!route_.stream && usage.prompt_tokens > 0 && usage.answer_tokens <= 1) {
      door_->chooser_.OnAnswer(&*call_, door_->clock_.Now());
    }
    EndCall(usage);
    if (answered_) return exchange_->Finish();
    if (MayAnotherDoIt(response->status)) {
      refusal_ = *std::move(response);
      return TryNext();
    }
    PassOn(*response);
  }

  void NoteTail(std::string_view piece) {
    tail_.append(piece.substr(piece.size() - std::min(piece.size(), kUsageBytes)));
    if (tail_.size() > kUsageBytes) tail_.erase(0, tail_.size() - kUsageBytes);
  }

  static std::string_view TypeOf(const HttpResponse& head) {
    const std::string* type = head.headers.Find("Content-Type");
    return type != nullptr ? std::string_view(*type) : std::string_view();
  }

  static HttpHeaders HeadersOf(const HttpResponse& head) {
    HttpHeaders headers;
    for (const auto& [name, value] : head.headers) {
      if (!IsOfConnection(name) && !IsDecidedByServer(name)) headers.Add(name, value);
    }
    return headers;
  }

  // A whole response, or the end of a stream in which nothing but comments has come.
  void PassOn(const HttpResponse& response) {
    if (response.status < 200 || response.status > 599) {
      return Fail(NotAvailable("The server gave an answer that is not valid HTTP"));
    }
    if (opened_) {
      if (response.status / 100 != 2) exchange_->Write("data: " + response.body + "\n\n");
      return exchange_->Finish();
    }
    exchange_->Reply(response.status, TypeOf(response), response.body, HeadersOf(response));
  }

  void GiveUp() {
    if (answered_) {
      return Fail(
          NotAvailable("The server failed in the middle of this answer; send the request again"));
    }
    if (refusal_.has_value()) return PassOn(*refusal_);
    Fail(NotAvailable("No server answers at the moment; try again later"));
  }

  void Refuse(TimeUs too_long_us) {
    ++door_->refused_;
    const TimeUs seconds = (too_long_us + 999'999) / 1'000'000;
    exchange_->Reply(429, "application/json",
                     ProtocolOf(exchange_->request().path)
                         .error_body(Overloaded("All servers are busy; try again later")),
                     {{"Retry-After", fmt::format("{}", seconds)}});
  }

  void Fail(const ApiError& error) {
    if (opened_) {
      // Dropping the exchange closes the connection, so that the client sees that a part is missing.
      if (!tail_.ends_with("\n\n")) return;
      exchange_->Write(ProtocolOf(exchange_->request().path).error_events(error));
      return exchange_->Finish();
    }
    exchange_->Reply(error.status, "application/json",
                     ProtocolOf(exchange_->request().path).error_body(error),
                     {{"Retry-After", "1"}});
  }

  RouteDoor* const door_;
  const std::shared_ptr<HttpExchange> exchange_;
  HttpClientRequest send_;  // Until the answer begins.
  RouteRequest route_;
  std::vector<uint32_t> tried_;  // Engines.
  std::optional<EngineChooser::Call> call_;
  HttpUpstream::CallId call_id_ = 0;
  std::optional<HttpResponse> refusal_;  // The reply of the engine that was tried last.
  std::string whole_;                    // An answer of known length.
  std::string tail_;
  uint64_t events_ = 0;
  uint64_t answer_tokens_ = 0;
  bool opened_ = false;    // The client has the head of a stream, and perhaps comments.
  bool answered_ = false;  // It has more than that.
};

RouteDoor::RouteDoor(Options options)
    : options_(std::move(options)),
      keys_(options_.api_keys),
      via_(fmt::format("1.1 kvasir-{:08x}", std::random_device()())),
      chooser_(options_.chooser) {}
RouteDoor::~RouteDoor() = default;

StatusOr<RouteDoor::Engine> RouteDoor::ParseEngine(std::string_view text) {
  constexpr std::string_view kBlanks = " \t";
  const auto is_visible = [](std::string_view word) {
    return std::all_of(word.begin(), word.end(), [](char c) { return c > ' ' && c <= '~'; });
  };
  text = text.substr(0, text.find_last_not_of(kBlanks) + 1);
  const size_t end = std::min(text.find_first_of(kBlanks), text.size());
  const std::string_view address = text.substr(0, end);
  Engine engine;
  engine.key = text.substr(std::min(text.find_first_not_of(kBlanks, end), text.size()));
  // These messages must not quote the text, because the key may be in the wrong place.
  if (!is_visible(address)) {
    return InvalidArgument("the address may only have visible ASCII characters");
  }
  if (engine.key.find("://") != std::string::npos) {
    return InvalidArgument("the address must come first, and then the key");
  }
  KV_ASSIGN_OR_RETURN(engine.url, ParseHttpUrl(address));
  if (!is_visible(engine.key)) {
    return InvalidArgument(
        "{}: the key behind the address may only have visible ASCII characters, and no spaces",
        engine.url.WithoutQuery());
  }
  if (address.find_first_of("?\"\\") != std::string_view::npos) {
    return InvalidArgument("{}: the address of a server must not contain ?, \" or \\",
                           engine.url.WithoutQuery());
  }
  // http://host:port and http://host:port/v1 name the same server.
  for (std::string* part : {&engine.url.path, &engine.url.text}) {
    while (part->ends_with('/')) part->pop_back();
    if (part->ends_with("/v1")) part->resize(part->size() - 3);
  }
  return engine;
}

std::vector<HttpRoute> RouteDoor::Routes() {
  const auto with_key = [this](HttpHandler handler) -> HttpHandler {
    return [this, handler = std::move(handler)](std::shared_ptr<HttpExchange> exchange) {
      if (keys_.empty() || keys_.Find(exchange->request()).has_value()) {
        return handler(std::move(exchange));
      }
      exchange->Reply(401, "application/json",
                      ProtocolOf(exchange->request().path).error_body(InvalidApiKey()),
                      {{"WWW-Authenticate", "Bearer"}});
    };
  };
  const HttpHandler relay = with_key([this](std::shared_ptr<HttpExchange> exchange) {
    std::make_shared<Relay>(this, std::move(exchange))->Begin();
  });
  const HttpHandler pass = [this, relay](std::shared_ptr<HttpExchange> exchange) {
    for (const auto& [name, value] : exchange->request().headers) {
      if (!EqualsIgnoreCase(name, "Via") || value.find(via_) == std::string::npos) continue;
      ApiError error = NotAvailable("The router has itself in its list of servers");
      error.status = kLoopDetected;
      return exchange->Reply(error.status, "application/json",
                             ProtocolOf(exchange->request().path).error_body(error));
    }
    relay(std::move(exchange));
  };
  std::vector<HttpRoute> routes = {
      {"GET", "/v1/models",
       with_key([this](std::shared_ptr<HttpExchange> x) { HandleModels(std::move(x)); })},
      {"GET", "/metrics", with_key([this](std::shared_ptr<HttpExchange> x) { HandleMetrics(*x); })},
      {"GET", "/health", [this](std::shared_ptr<HttpExchange> x) { HandleHealth(*x); }},
      // The page needs no key, because it is the page that asks people for one.
      {"GET", "/", [](std::shared_ptr<HttpExchange> x) { ReplyPageFile(*x, "router.html"); }},
      {"GET", "/page/{id}",
       [](std::shared_ptr<HttpExchange> x) {
         if (ReplyPageFile(*x, x->request().path_parameter)) return;
         x->Reply(404, "text/plain", "There is no such file.\n");
       }},
  };
  for (const char* method : {"GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}) {
    routes.push_back({method, "/{id}", pass});
  }
  return routes;
}

void RouteDoor::SetEngines(std::vector<Engine> engines) {
  upstream_->Post([this, engines = std::move(engines)] {
    std::vector<std::string> texts;
    for (const Engine& engine : engines) texts.push_back(engine.url.text);
    for (const uint32_t number : roster_.SetUrls(texts)) {
      KV_CHECK_EQ(chooser_.AddEngine(roster_.engines()[number].url), number);
    }
    engines_.resize(roster_.engines().size());
    model_lists_.resize(engines_.size());
    counts_.resize(engines_.size());
    heard_at_.resize(engines_.size());
    for (const Engine& engine : engines) {
      const auto same = [&](const auto& known) { return known.url == engine.url.text; };
      const auto known = std::find_if(roster_.engines().begin(), roster_.engines().end(), same);
      engines_[static_cast<size_t>(known - roster_.engines().begin())] = engine;
    }
  });
}

void RouteDoor::OnTime() {
  upstream_->Post([this] {
    upstream_->OnTime();
    for (const uint32_t engine : roster_.TakeChecks(clock_.Now())) Check(engine, "/ready");
  });
}

void RouteDoor::Close() {
  upstream_->Post([this] { upstream_->Close(); });
}

// --- engines ---

void RouteDoor::Ask(uint32_t engine, const std::string& path,
                    std::function<void(StatusOr<HttpResponse>)> on_end) {
  const auto& [url, key] = engines_[engine];
  HttpClientRequest request;
  request.target = url.path + path;
  request.headers.Add("Via", via_);
  if (!key.empty()) request.headers.Add("Authorization", "Bearer " + key);
  auto body = std::make_shared<std::string>();
  HttpCallEvents events;
  events.on_head = [](const HttpResponse&) {};
  events.on_body = [body](const HttpResponse&, std::string_view piece) {
    body->append(piece);
    return body->size() <=
           kMostAskedBytes;  // A longer body is given up when the time for the check is over.
  };
  events.on_end = [body, on_end = std::move(on_end)](StatusOr<HttpResponse> response) {
    if (response.ok() && !body->empty()) response->body = std::move(*body);
    on_end(std::move(response));
  };
  upstream_->Send(url, request, std::move(events), options_.check_timeout);
}

// Kvasir says at /ready whether it takes requests. Others have no such path, but /health, or neither.
void RouteDoor::Check(uint32_t engine, const std::string& path) {
  Ask(engine, path, [this, engine, path](StatusOr<HttpResponse> response) {
    if (!response.ok()) {
      if (response.status().code() == StatusCode::kAborted) return Check(engine, path);
      if (!IsOnlyLate(engine, response.status())) {
        Failed(engine, /*by_check=*/true, MessageOf(response.status()));
        return TakeRequestsFrom(engine);
      }
    } else if (response->status == kLoopDetected) {
      return Failed(engine, /*by_check=*/true,
                    "requests to it come back to this router; remove it from the list of servers");
    } else if (response->status >= 500) {
      return Failed(engine, /*by_check=*/true, fmt::format("{} says {}", path, response->status));
    } else if (response->status == 404 && path == "/ready") {
      return Check(engine, "/health");
    }
    const Url& url = engines_[engine].url;
    if (roster_.OnSuccess(engine, clock_.Now(), url.tls ? kHostedCheckUs : kCheckUs)) {
      options_.log(fmt::format("{} answers again", url.text));
    }
    if (response.ok()) AskModels(engine);
  });
}

void RouteDoor::AskModels(uint32_t engine) {
  Ask(engine, "/v1/models", [this, engine](const StatusOr<HttpResponse>& response) {
    if (!response.ok() || response->status != 200) return;
    std::vector<std::string> names;
    for (const Json& model : ModelsIn(response->body)) names.push_back(model["id"]);
    roster_.SetModels(engine, std::move(names));
    model_lists_[engine] = response->body;
  });
}

void RouteDoor::Failed(uint32_t engine, bool by_check, std::string_view reason) {
  if (roster_.OnFailure(engine, by_check, clock_.Now())) {
    options_.log(fmt::format("{} gets no requests until it answers again: {}",
                             engines_[engine].url.text, reason));
  }
}

// When thousands of requests come at once, a health check may wait behind them. An engine that sends
// something else meanwhile does not hang.
bool RouteDoor::IsOnlyLate(uint32_t engine, const Status& status) const {
  return status.code() == StatusCode::kDeadlineExceeded &&
         heard_at_[engine] + options_.check_timeout.count() * 1000 > clock_.Now();
}

// An engine whose machine is gone, or whose process hangs, does not close its connections.
void RouteDoor::TakeRequestsFrom(uint32_t engine) {
  if (roster_.engines()[engine].failures < kHungAfter) return;
  std::vector<std::shared_ptr<Relay>> all;  // Leaving changes relays_.
  for (Relay* relay : relays_) all.push_back(relay->shared_from_this());
  for (const auto& relay : all) relay->LeaveEngine(engine);
}

// --- the router's own routes ---

void RouteDoor::HandleModels(std::shared_ptr<HttpExchange> exchange) {
  Json all = Json::array();
  for (uint32_t i = 0; i < model_lists_.size(); ++i) {
    if (!roster_.engines()[i].listed) continue;
    for (const Json& model : ModelsIn(model_lists_[i])) {
      const auto same = [&](const Json& other) { return other["id"] == model["id"]; };
      if (std::none_of(all.begin(), all.end(), same)) all.push_back(model);
    }
  }
  // Perhaps the engines want a key, which the client has.
  if (all.empty()) return std::make_shared<Relay>(this, std::move(exchange))->Begin();
  const Json json = {{"object", "list"}, {"data", std::move(all)}};
  exchange->Reply(200, "application/json", DumpJson(json));
}

void RouteDoor::HandleHealth(HttpExchange& exchange) const {
  const auto& engines = roster_.engines();
  const auto working = std::count_if(engines.begin(), engines.end(), [](const auto& engine) {
    return engine.listed && engine.working;
  });
  const Json json = {{"status", working > 0 ? "ok" : "no server answers"}, {"engines", working}};
  exchange.Reply(working > 0 ? 200 : 503, "application/json", DumpJson(json));
}

void RouteDoor::HandleMetrics(HttpExchange& exchange) const {
  struct Row {
    const char* name;
    const char* type;
    const char* help;
    std::function<double(uint32_t)> value;  // Returns the value for an engine.
  };
  const TimeUs now = clock_.Now();
  const Row rows[] = {
      {"kvasir_route_engine_up", "gauge", "1 if the engine gets requests",
       [&](uint32_t i) { return roster_.engines()[i].working && roster_.engines()[i].listed; }},
      {"kvasir_route_in_flight", "gauge", "Requests that the engine works on",
       [&](uint32_t i) { return chooser_.numbers(i, now).in_flight; }},
      {"kvasir_route_pending_seconds", "gauge", "Estimated time for the prompts that wait there",
       [&](uint32_t i) { return static_cast<double>(chooser_.numbers(i, now).pending_us) * 1e-6; }},
      {"kvasir_route_prompt_bytes_per_second", "gauge", "Speed of reading prompts",
       [&](uint32_t i) { return chooser_.numbers(i, now).speed * 1e6; }},
      {"kvasir_route_requests_total", "counter", "Requests sent to the engine",
       [&](uint32_t i) { return counts_[i].requests; }},
      {"kvasir_route_failures_total", "counter", "Requests that the engine did not answer",
       [&](uint32_t i) { return counts_[i].failures; }},
      {"kvasir_route_prompt_tokens_total", "counter", "Prompt tokens, as reported in replies",
       [&](uint32_t i) { return counts_[i].prompt_tokens; }},
      {"kvasir_route_cached_tokens_total", "counter", "Prompt tokens that were cached",
       [&](uint32_t i) { return counts_[i].cached_tokens; }},
      {"kvasir_route_answer_tokens_total", "counter",
       "Tokens of answers, as replies told, or else their events",
       [&](uint32_t i) { return counts_[i].answer_tokens; }},
  };
  std::string text;
  for (const Row& row : rows) {
    text += fmt::format("# HELP {0} {1}\n# TYPE {0} {2}\n", row.name, row.help, row.type);
    for (uint32_t i = 0; i < engines_.size(); ++i) {
      // Those that have left the list are shown until their last request ends.
      if (!roster_.engines()[i].listed && chooser_.numbers(i, now).in_flight == 0) continue;
      text += fmt::format("{}{{engine=\"{}\"}} {}\n", row.name, engines_[i].url.text, row.value(i));
    }
  }
  const std::tuple<const char*, const char*, const char*, uint64_t> totals[] = {
      {"kvasir_route_retries_total", "counter", "Requests tried on another engine", retries_},
      {"kvasir_route_refused_total", "counter", "Requests refused by --ttft-limit", refused_},
      {"kvasir_route_known_chunks", "gauge", "Chunks of text in the prefix tree",
       chooser_.chunk_count()},
  };
  for (const auto& [name, type, help, value] : totals) {
    text += fmt::format("# HELP {0} {1}\n# TYPE {0} {2}\n{0} {3}\n", name, help, type, value);
  }
  exchange.Reply(200, "text/plain; version=0.0.4; charset=utf-8", std::move(text));
}

}  // namespace kvasir
