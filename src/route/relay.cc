#include "route/relay.h"

#include <algorithm>
#include <charconv>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "api/api_keys.h"
#include "api/cache/kv_schema.h"
#include "api/status/setup_tag.h"
#include "io/url.h"
#include "route/client_mark.h"
#include "route/error_reply.h"
#include "route/load_watch.h"
#include "route/reply_reader.h"

namespace kvasir {
namespace {

constexpr size_t kMostAttempts = 3;  // So that a request that kills engines does not kill all.
// Answers up to this length are sent as a whole.
constexpr uint64_t kMostWholeBytes = 64 << 20;
// Reading from an engine pauses while the client has more than this to read.
constexpr size_t kMostQueuedBytes = 256 << 10;
constexpr size_t kIdBytes = 2048;  // The start of a stored response, which has its id.
// How often a request starts again because an engine's setup has changed.
constexpr uint32_t kMaxRestarts = 3;

// Fields that concern one connection only, or that HttpUpstream and HttpServer write themselves. The
// router must be able to read answers, so that they may not be compressed. It has checked Origin
// itself, and an engine would not know the router's own page.
bool IsOfConnection(std::string_view name) {
  for (const std::string_view own :
       {"Host", "Content-Length", "Transfer-Encoding", "Connection", "Keep-Alive", "Expect", "TE",
        "Trailer", "Upgrade", "Proxy-Connection", "X-Request-Id", "Accept-Encoding", "Origin",
        kSetupField, kClientField}) {
    if (EqualsIgnoreCase(name, own)) return true;
  }
  return false;
}

// Server-sent comments say only that the server is alive.
bool IsComment(std::string_view piece) {
  return piece.starts_with(':') && piece.find("\ndata:") == std::string_view::npos &&
         piece.find("\nevent:") == std::string_view::npos;
}

std::optional<uint64_t> NumberIn(const HttpHeaders& headers, std::string_view name) {
  const std::string* text = headers.Find(name);
  uint64_t number = 0;
  if (text == nullptr) return std::nullopt;
  const auto read = std::from_chars(text->data(), text->data() + text->size(), number);
  return read.ec == std::errc() ? std::optional(number) : std::nullopt;
}

// The engine has not worked on the request. It says 408 if it was stopped while the request arrived.
bool MayAnotherDoIt(int status) {
  return status == 408 || status == 429 || status == 502 || status == 503 ||
         status == kLoopDetected;
}

// 501 is how some engines say that they lack a feature.
bool IsEngineError(int status) { return status >= 500 && status != 501; }

// The value of the last parameter `name` in a query; empty if there is none.
std::string QueryValue(std::string_view query, std::string_view name) {
  const std::string start = fmt::format("&{}=", name);
  const std::string all = fmt::format("&{}&", query);
  const size_t found = all.rfind(start);
  if (found == std::string::npos) return "";
  const size_t begin = found + start.size();
  std::string value = all.substr(begin, all.find('&', begin) - begin);
  std::replace(value.begin(), value.end(), '+', ' ');
  return PercentDecoded(value);
}

std::string_view TypeOf(const HttpResponse& head) {
  const std::string* type = head.headers.Find("Content-Type");
  return type != nullptr ? std::string_view(*type) : std::string_view();
}

HttpHeaders HeadersOf(const HttpResponse& head) {
  HttpHeaders headers;
  for (const auto& [name, value] : head.headers) {
    if (!IsOfConnection(name) && !IsDecidedByServer(name)) headers.Add(name, value);
  }
  return headers;
}

}  // namespace

// One request on its way through the router. Kept alive by the events of its call.
class Relays::Relay : public std::enable_shared_from_this<Relays::Relay> {
 public:
  Relay(Relays* all, std::shared_ptr<HttpExchange> exchange, RelayRule rule,
        std::shared_ptr<RoutedRequest> routed)
      : all_(all),
        open_(all->open_),
        fleet_(all->fleet_),
        exchange_(std::move(exchange)),
        routed_(std::move(routed)),
        rule_(rule),
        client_key_(ShownKey(exchange_->request())) {
    open_->insert(this);
  }
  ~Relay() { open_->erase(this); }
  Relay(const Relay&) = delete;
  Relay& operator=(const Relay&) = delete;

  void Begin() {
    const HttpRequest& request = exchange_->request();
    send_.method = request.method;
    send_.body = exchange_->TakeBody();
    // The connection to an engine has a copy of the body.
    if (const std::optional<HttpError> refusal = exchange_->Hold(send_.body.size())) {
      return Fail(refusal->status == 429 ? Overloaded(refusal->message)
                                         : BadField("", "{}", refusal->message));
    }
    fields_ = ReadBodyFields(send_.body);
    if (fields_.has_value()) {
      model_ = std::move(fields_->model);
      response_id_ = std::move(fields_->previous_response_id);
      if (!Has(kNoPrompt)) route_ = ReadRouteRequest(send_.body, client_key_);
    }
    if (!Has(kOnlyLooks)) routed_->prompt_bytes = route_.prompt.size;
    const std::string& parameter = request.path_parameter;
    if (model_.empty()) model_ = Has(kModelInPath) ? parameter : QueryValue(request.query, "model");
    if (Has(kResponseInPath)) response_id_ = parameter.substr(0, parameter.find('/'));
    exchange_->OnDisconnect([weak = weak_from_this()] {
      if (const auto self = weak.lock()) self->OnClientGone();
    });
    FindEngines();
  }

  // The engine is silent. It may go on, so a request waits for it unless another one can answer.
  void LeaveEngine(uint32_t engine, bool hangs) {
    if (!call_.has_value() || call_->engine != engine) return;
    if (!hangs && (answered_ || !HasAlternative())) return;
    const auto self = shared_from_this();
    Leave();
    ++fleet_.engine(engine).counts.failures;
    answered_ ? GiveUp() : TryNext();
  }

 private:
  bool Has(RelayRule rule) const { return (rule_ & rule) != 0; }

  // Many clients leave at [DONE], which may come before the end of the response.
  void OnClientGone() {
    const bool was_good = call_.has_value() && reader_.has_answer() && !reader_.has_failed();
    if (was_good) NoteGoodAnswer(call_->engine);
    Leave();
  }

  void Leave() {
    fleet_.upstream().Cancel(call_id_);
    EndCall(reader_.usage());
  }

  void EndCall(const RouteUsage& usage) {
    if (!call_.has_value()) return;
    Fleet::Counts& counts = fleet_.engine(call_->engine).counts;
    counts.prompt_tokens += usage.prompt_tokens;
    counts.cached_tokens += usage.cached_tokens.value_or(0);
    CountAnswer(usage.answer_tokens);
    if (routed_->prompt_bytes > 0) routed_->Note(usage);
    fleet_.chooser().OnEnd(*call_, usage, fleet_.Now());
    call_.reset();
  }

  // The engine has written at least so many tokens of this answer.
  void CountAnswer(uint64_t tokens) {
    if (tokens <= answer_tokens_) return;
    fleet_.engine(call_->engine).counts.answer_tokens +=
        tokens - std::exchange(answer_tokens_, tokens);
  }

  void FindEngines() {
    all_->lists_.Resolve(model_, client_key_,
                         [self = shared_from_this()](const std::optional<ApiError>& error) {
                           if (error.has_value()) return self->Fail(*error);
                           if (self->exchange_->connected()) self->TryNext();
                         });
  }

  // The engines among which the next attempt chooses.
  std::vector<uint32_t> Candidates() const {
    if (tried_.size() - not_found_ >= kMostAttempts) return {};
    std::vector<uint32_t> avoided = tried_;
    for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
      if (all_->clears_.HasMissed(engine, client_key_)) avoided.push_back(engine);
    }
    std::vector<uint32_t> engines = fleet_.roster().Candidates(model_, avoided);
    const std::optional<uint32_t> home = all_->homes_.Find(response_id_);
    if (home.has_value() && std::count(engines.begin(), engines.end(), *home) > 0) return {*home};
    if (Has(kFirstEngine) && !engines.empty()) engines.resize(1);
    return engines;
  }

  bool HasAlternative() const {
    const std::vector<uint32_t> engines = Candidates();
    return !engines.empty() && fleet_.state(engines[0]).working;
  }

  // Whether the request has a prompt that any engine of its model could compute.
  bool IsInference() const {
    return route_.prompt.size > 0 && !Has(kOnlyLooks) && response_id_.empty();
  }

  void TryNext() {
    std::string().swap(whole_);  // Drops the reply of an engine that failed.
    reader_ = ReplyReader();
    answer_tokens_ = 0;
    const std::vector<uint32_t> engines = Candidates();
    if (engines.empty()) return GiveUp();
    const TimeUs now = fleet_.Now();
    const EngineChooser::Choice choice = fleet_.chooser().Choose(route_.prompt, engines, now);
    const TimeUs limit = routed_->is_below_share ? 0 : all_->first_token_limit_us_;
    if (limit > 0 && tried_.empty() && choice.measured && choice.first_token_us > limit) {
      ++all_->refused_;
      return ReplyRouteError(*exchange_, Overloaded("All servers are busy; try again later"),
                             (choice.first_token_us - limit + 999'999) / 1'000'000);
    }
    if (const std::optional<ApiError> error = PrepareMark(choice.engine)) return Fail(*error);
    if (!tried_.empty()) ++all_->retries_;
    tried_.push_back(choice.engine);
    routed_->server = fleet_.url(choice.engine);
    ++routed_->attempts;
    ++fleet_.engine(choice.engine).counts.requests;
    call_ = Has(kOnlyLooks) ? fleet_.chooser().Send({}, {.engine = choice.engine}, false, now)
                            : fleet_.chooser().Send(route_.prompt, choice, route_.stream, now);
    Send();
  }

  // Sets mark_ for this engine. A request that needs a mark and cannot carry it is refused.
  std::optional<ApiError> PrepareMark(uint32_t engine) {
    mark_.clear();
    mark_refused_ = false;
    const Fleet::Traits& traits = fleet_.engine(engine).traits;
    setup_tag_ = traits.setup_tag;
    if (!fleet_.KeysOf(engine).NeedsMark(client_key_)) return std::nullopt;
    if (traits.cache_salt == Fleet::Traits::Salt::kRefused) return std::nullopt;
    const HttpRequest& request = exchange_->request();
    if (Has(kSaltInQuery)) {
      KvListRequest list;
      std::optional<ApiError> error = ParseKvListRequest(request.query, &list);
      mark_ = ClientMark(client_key_, list.cache_salt);
      return error;
    }
    if (!fields_.has_value()) {
      const std::string* type = request.headers.Find("Content-Type");
      const bool is_upload = type != nullptr && type->starts_with("multipart/");
      if (send_.body.empty() || is_upload) return std::nullopt;
      return BadField("", "The request body must be a JSON object, in UTF-8 and not compressed");
    }
    if (!fields_->cache_salt.has_value()) {
      return BadField("cache_salt", "'cache_salt' must be a string");
    }
    mark_ = ClientMark(client_key_, *fields_->cache_salt);
    return std::nullopt;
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
    const HttpRequest& request = exchange_->request();
    const EngineAddress& engine = fleet_.engine(call_->engine).address;
    send_.target = engine.url.path + request.target;
    send_.headers = HeadersFor(engine);
    if (!mark_.empty() && Has(kSaltInQuery)) {  // The last salt in a query counts.
      const std::string path = request.target.substr(0, request.target.find_first_of("?#"));
      send_.target =
          fmt::format("{}{}?{}&cache_salt={}", engine.url.path, path, request.query, mark_);
    }
    if (mark_.empty() || Has(kSaltInQuery)) {
      call_id_ = fleet_.upstream().Send(engine.url, send_, std::move(events));
      return;
    }
    const HttpClientRequest marked = {send_.method, send_.target, send_.headers,
                                      WithMark(send_.body, *fields_, mark_)};
    call_id_ = fleet_.upstream().Send(engine.url, marked, std::move(events));
  }

  HttpHeaders HeadersFor(const EngineAddress& engine) const {
    const HttpRequest& request = exchange_->request();
    HttpHeaders headers;
    for (const auto& [name, value] : request.headers) {
      const bool is_key =
          EqualsIgnoreCase(name, "Authorization") || EqualsIgnoreCase(name, "X-Api-Key");
      if (!IsOfConnection(name) && (engine.key.empty() || !is_key)) headers.Add(name, value);
    }
    headers.Add("X-Request-Id", request.request_id);
    headers.Add("Via", fleet_.via());
    if (!setup_tag_.empty()) headers.Add(kSetupField, setup_tag_);
    if (!mark_.empty() && fleet_.engine(call_->engine).traits.is_kvasir) {
      headers.Add(kClientField, FormatRouterClient(client_key_, routed_->key_name));
    }
    if (request.foreign_host) headers.Add(kForeignHostField, "1");
    // Clients of Anthropic's API use a field of their own.
    const bool own_field = request.headers.Find("X-Api-Key") != nullptr;
    if (!engine.key.empty() && own_field) headers.Add("X-Api-Key", engine.key);
    if (!engine.key.empty() && !own_field) headers.Add("Authorization", "Bearer " + engine.key);
    return headers;
  }

  void OnHead(const HttpResponse& head) {
    fleet_.engine(call_->engine).heard_at = fleet_.Now();
    head_.clear();
    const std::optional<uint64_t> length = NumberIn(head.headers, "Content-Length");
    collects_ = length.has_value() && *length <= kMostWholeBytes &&
                !exchange_->Hold(send_.body.size() + *length).has_value();
    if (collects_) whole_.reserve(*length);
    reader_ = ReplyReader(TypeOf(head).starts_with("text/event-stream"));
    routed_->Note({NumberIn(head.headers, kPromptTokensField).value_or(0), std::nullopt, 0});
    const std::optional<TimeUs> pending_us = ReportedPendingUs(head.headers);
    if (pending_us.has_value()) fleet_.chooser().OnReport(*call_, *pending_us, fleet_.Now());
  }

  bool OnBody(const HttpResponse& head, std::string_view piece) {
    const TimeUs now = fleet_.Now();
    fleet_.engine(call_->engine).heard_at = now;
    reader_.Read(piece);
    if (reader_.has_answer()) routed_->NoteToken();
    NoteResponseId(piece);
    if (collects_) {
      whole_.append(piece);
      return true;
    }
    if (!answered_ && reader_.has_failed() && !reader_.has_answer() && HasAlternative()) {
      const auto self = shared_from_this();
      NoteError(call_->engine);
      Leave();
      TryNext();
      return true;
    }
    if (!answered_ && !IsComment(piece)) {
      answered_ = true;
      std::string().swap(send_.body);
    }
    if (route_.stream && call_->busy_us == 0 && reader_.has_answer()) {
      fleet_.chooser().OnAnswer(&*call_, now);
    }
    if (reader_.has_failed() && !std::exchange(stream_failed_, true)) {
      ++fleet_.engine(call_->engine).counts.failures;
      fleet_.Erred(call_->engine);
    }
    CountAnswer(reader_.usage().answer_tokens);
    if (!std::exchange(opened_, true)) {
      exchange_->StartStream(head.status, TypeOf(head), HeadersOf(head));
    }
    exchange_->Write(std::string(piece));
    if (exchange_->queued_bytes() <= kMostQueuedBytes) return true;
    exchange_->OnFlushed([weak = weak_from_this(), id = call_id_] {
      if (const auto self = weak.lock()) self->fleet_.upstream().Resume(id);
    });
    return false;
  }

  void OnEnd(StatusOr<HttpResponse> response) {
    if (!response.ok()) return OnFailure(response.status());
    const uint32_t engine = call_->engine;
    if (RefusesMark(*response)) {
      mark_.clear();
      mark_refused_ = true;
      return Send();
    }
    if (mark_refused_ && response->status == 200) StopMarking(engine);
    const int status = response->status;
    if (status / 100 == 2 && !reader_.has_failed()) NoteGoodAnswer(engine);
    if (status < 500) fleet_.roster().OnReply(engine, fleet_.Now());
    if (IsEngineError(status)) NoteError(engine);
    if (!whole_.empty()) response->body = std::exchange(whole_, {});
    const RouteUsage usage = reader_.usage();
    // If there was nothing to write, such as for an embedding, all this time went into reading.
    if (call_->busy_us == 0 && usage.prompt_tokens > 0 && usage.answer_tokens <= 1) {
      fleet_.chooser().OnAnswer(&*call_, fleet_.Now());
    }
    EndCall(usage);
    if (answered_) return exchange_->Finish();
    if (status == kMisdirectedRequest && !setup_tag_.empty()) return StartAgain(engine);
    const bool may_be_elsewhere = status == 404 && (Has(kOnOneEngine) || !response_id_.empty());
    if (may_be_elsewhere || MayAnotherDoIt(status) || (IsEngineError(status) && IsInference())) {
      not_found_ += may_be_elsewhere ? 1 : 0;
      refusal_ = *std::move(response);
      return TryNext();
    }
    PassOn(*std::move(response));
  }

  void NoteError(uint32_t engine) {
    ++fleet_.engine(engine).counts.failures;
    erred_.push_back(engine);
  }

  void NoteGoodAnswer(uint32_t engine) {
    if (!IsInference()) return;
    fleet_.roster().OnGoodAnswer(engine);
    for (const uint32_t other : std::exchange(erred_, {})) fleet_.Erred(other);
  }

  void OnFailure(const Status& status) {
    if (status.code() == StatusCode::kAborted) return Send();
    const uint32_t engine = call_->engine;
    EndCall({});
    ++fleet_.engine(engine).counts.failures;
    if (!fleet_.IsOnlyLate(engine, status)) {
      fleet_.Failed(engine, /*by_check=*/false, MessageOf(status));
    }
    answered_ ? GiveUp() : TryNext();
  }

  // Hosted services refuse fields that they do not know.
  bool RefusesMark(const HttpResponse& response) const {
    return !mark_.empty() && (response.status == 400 || response.status == 422) &&
           fleet_.engine(call_->engine).traits.cache_salt == Fleet::Traits::Salt::kUnknown &&
           response.body.find("cache_salt") != std::string::npos;
  }

  void StopMarking(uint32_t engine) {
    Fleet::Traits::Salt& salt = fleet_.engine(engine).traits.cache_salt;
    if (salt != Fleet::Traits::Salt::kUnknown) return;
    salt = Fleet::Traits::Salt::kRefused;
    fleet_.options().log(
        fmt::format("warning: {} refuses cache_salt, so clients with different keys may share its "
                    "cache",
                    fleet_.url(engine)));
  }

  // The engine was restarted with other models or keys, and has done nothing for this request.
  void StartAgain(uint32_t engine) {
    if (fleet_.engine(engine).traits.setup_tag == setup_tag_) fleet_.Forget(engine);
    if (++restarts_ > kMaxRestarts) return GiveUp();
    ++all_->retries_;
    tried_.pop_back();
    FindEngines();
  }

  // The id of a stored response is near the start of its reply, whole or streamed.
  void NoteResponseId(std::string_view piece) {
    if (!Has(kStoresResponse) || head_.size() >= kIdBytes) return;
    head_.append(piece.substr(0, kIdBytes - head_.size()));
    const std::string_view id = FirstIdIn(head_);
    if (id.empty()) return;
    all_->homes_.Add(id, call_->engine);
    head_.resize(kIdBytes);
  }

  // A whole response, or the end of a stream in which nothing but comments has come.
  void PassOn(HttpResponse response) {
    if (response.status < 200 || response.status > 599) {
      return Fail(NotAvailable("The server gave an answer that is not valid HTTP"));
    }
    if (opened_) {
      if (response.status / 100 != 2) exchange_->Write("data: " + response.body + "\n\n");
      return exchange_->Finish();
    }
    (void)exchange_->Hold(0);  // The reply is charged in place of whole_.
    exchange_->Reply(response.status, TypeOf(response), std::move(response.body),
                     HeadersOf(response));
  }

  void GiveUp() {
    if (answered_) {
      return Fail(
          NotAvailable("The server failed in the middle of this answer; send the request again"));
    }
    if (refusal_.has_value()) return PassOn(*std::move(refusal_));
    if (model_.empty()) return Fail(NoServerAnswers());
    Fail(NotAvailable("No server with this model answers at the moment; try again later"));
  }

  void Fail(const ApiError& error) {
    routed_->error = error;
    if (!opened_) return ReplyRouteError(*exchange_, error);
    // Dropping the exchange closes the connection, so that the client sees that a part is missing.
    if (answered_ && !reader_.is_between_events()) return;
    const Protocol& protocol = ProtocolOf(exchange_->request().path);
    std::string events = protocol.error_events(error, reader_.event_count());
    if (protocol.lost_reply_events != nullptr) {
      events += protocol.lost_reply_events(error, reader_.event_count() + 1, FirstIdIn(head_));
    }
    exchange_->Write(std::move(events));
    exchange_->Finish();
  }

  Relays* const all_;
  const std::shared_ptr<Open> open_;
  Fleet& fleet_;
  const std::shared_ptr<HttpExchange> exchange_;
  const std::shared_ptr<RoutedRequest> routed_;

  // The request.
  const RelayRule rule_;
  const std::string client_key_;
  HttpClientRequest send_;  // With the client's own body. Until the answer begins.
  std::optional<BodyFields> fields_;
  RouteRequest route_;
  std::string model_;
  std::string response_id_;  // A stored response that the request refers to.

  // The attempts.
  std::vector<uint32_t> tried_;  // Engines.
  size_t not_found_ = 0;         // Those of them that lacked what the request refers to.
  std::vector<uint32_t> erred_;  // Those that answered with an error.
  uint32_t restarts_ = 0;
  std::optional<EngineChooser::Call> call_;
  HttpUpstream::CallId call_id_ = 0;
  std::string mark_;  // Empty: the request goes unchanged.
  bool mark_refused_ = false;
  std::string setup_tag_;                // The setup for which the mark was decided.
  std::optional<HttpResponse> refusal_;  // The reply of the engine that was tried last.

  // The answer.
  bool collects_ = false;  // It has a known length, and goes into whole_.
  std::string whole_;
  std::string head_;
  ReplyReader reader_;
  bool stream_failed_ = false;  // Its error event has been counted.
  uint64_t answer_tokens_ = 0;
  bool opened_ = false;    // The client has the head of a stream, and perhaps comments.
  bool answered_ = false;  // It has more than that.
};

void Relays::Pass(std::shared_ptr<HttpExchange> exchange, RelayRule rule,
                  std::shared_ptr<RoutedRequest> routed) {
  std::make_shared<Relay>(this, std::move(exchange), rule, std::move(routed))->Begin();
}

void Relays::TakeRequestsFrom(uint32_t engine, bool hangs) {
  std::vector<std::shared_ptr<Relay>> relays;  // Leaving changes open_.
  relays.reserve(open_->size());
  for (Relay* relay : *open_) relays.push_back(relay->shared_from_this());
  for (const auto& relay : relays) relay->LeaveEngine(engine, hangs);
}

}  // namespace kvasir
