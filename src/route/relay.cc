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
#include "api/protocols/responses/history.h"
#include "api/status/setup_tag.h"
#include "io/url.h"
#include "route/client_mark.h"
#include "route/continuation.h"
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
// While an answer waits for an engine, so often are those asked again that have declined it.
constexpr TimeUs kAskAgainUs = 1'000'000;

// Fields that concern one connection only, or that HttpUpstream and HttpServer write themselves. The
// router must be able to read answers, so that they may not be compressed. It has checked Origin
// itself, and an engine would not know the router's own page.
bool IsOfConnection(std::string_view name) {
  for (const std::string_view own :
       {"Host", "Content-Length", "Transfer-Encoding", "Connection", "Keep-Alive", "Expect", "TE",
        "Trailer", "Upgrade", "Proxy-Connection", "X-Request-Id", "Accept-Encoding", "Origin",
        kSetupField, kParentField, kRouterField, kClientField}) {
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

// One request on its way through the router. Kept alive by the events of its call, or by
// Relays::waiting_.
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
    if (!HoldBody()) return;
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
    all_->host_ == nullptr ? FindEngines() : ChooseModels();
  }

  // The engine is silent. It may go on, so a request waits for it unless another one can answer.
  void LeaveEngine(uint32_t engine, bool hangs) {
    if (!call_.has_value() || call_->engine != engine) return;
    const bool may_move =
        (continuation_.possible() && !Successors().empty()) || (!answered_ && HasAlternative());
    if (!hangs && !may_move && !continuation_.ended()) return;
    const auto self = shared_from_this();
    fleet_.upstream().Cancel(call_id_);
    if (continuation_.ended()) return OnEnd(continuation_.head());
    EndCall(reader_.usage());
    ++fleet_.engine(engine).counts.failures;
    ++deaths_;
    if (!may_move) gives_up_at_ = 0;  // It has waited long enough.
    Recover(engine);
  }

  // For an answer that waits for an engine.
  void OnTime() {
    if (!exchange_->connected()) return;
    if (fleet_.Now() >= asks_again_at_) {
      asks_again_at_ = fleet_.Now() + kAskAgainUs;
      declined_.clear();
      // Until then, a server that fails at once gives its error a status of its own.
      if (route_.stream && ticket_ != nullptr && !std::exchange(opened_, true)) {
        exchange_->StartStream(200, "text/event-stream",
                               {{"Cache-Control", "no-cache"}, {"X-Accel-Buffering", "no"}});
      }
      if (opened_) exchange_->Write(ticket_ == nullptr ? ": keep-alive\n\n" : ": loading\n\n");
      // A new engine may show its models only to a client's key.
      all_->lists_.Resolve(model_, client_key_, [](const std::optional<ApiError>&) {});
    }
    if (ticket_ != nullptr && (!ticket_->ready || !continuation_.possible())) return AwaitModel();
    Continue();
  }

 private:
  // An engine that has handed the answer over, and takes it back while that call is open.
  struct Draining {
    uint32_t engine = 0;
    HttpUpstream::CallId call_id = 0;
    std::string mark;
    std::string setup_tag;
  };

  bool Has(RelayRule rule) const { return (rule_ & rule) != 0; }

  // The connection to an engine has a copy of the body. False: the request has been refused.
  bool HoldBody() {
    const std::optional<HttpError> refusal = exchange_->Hold(send_.body.size());
    if (!refusal.has_value()) return true;
    Fail(refusal->status == 429 ? Overloaded(refusal->message)
                                : BadField("", "{}", refusal->message));
    return false;
  }

  // Many clients leave at [DONE], which may come before the end of the response.
  void OnClientGone() {
    const bool was_good = call_.has_value() && reader_.has_answer() && !reader_.has_failed();
    if (was_good) NoteGoodAnswer(call_->engine);
    ReleaseDraining();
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

  // A stored response or a hash whose model is not known is looked for in one after the other.
  void ChooseModels() {
    const ModelHost& host = *all_->host_;
    const std::optional<uint32_t> named = host.Find(model_), home = all_->homes_.Find(response_id_);
    if (!named.has_value()) return Fail(ModelNotFound(Excerpt(model_)));
    const bool has_only_hash = Has(kOnOneEngine) && route_.prompt.size == 0;
    models_left_.assign(1, *named);
    if (model_.empty()) {
      if (IsResponseId(response_id_) || has_only_hash) models_left_ = host.Engines(*named);
      if (home.has_value()) models_left_.assign(1, *home);
    }
    EnterNextModel();
  }

  void EnterNextModel() {
    ticket_ = all_->host_->Enter(models_left_.front(),
                                 /*is_use=*/send_.method == "POST" && !Has(kOnlyLooks));
    models_left_.erase(models_left_.begin());
    model_ = all_->host_->name(ticket_->engine);
    asks_again_at_ = fleet_.Now() + kAskAgainUs;
    AwaitModel();
  }

  void AwaitModel() {
    gives_up_at_ = kNever;  // Loading takes as long as it takes.
    if (ticket_->error.has_value()) {
      if (!models_left_.empty()) return EnterNextModel();
      return refusal_.has_value() ? GiveUp() : Fail(*ticket_->error);
    }
    ticket_->ready ? FindEngines() : all_->waiting_.push_back(shared_from_this());
  }

  void FindEngines() {
    all_->lists_.Resolve(model_, client_key_,
                         [self = shared_from_this()](const std::optional<ApiError>& error) {
                           if (error.has_value()) return self->Fail(*error);
                           if (self->exchange_->connected()) self->TryNext();
                         });
  }

  // Whether the engine may accept the request, after others have refused its key or its length.
  bool MayAccept(uint32_t engine) const {
    const Fleet::Engine& known = fleet_.engine(engine);
    if (known.traits.context_tokens < min_context_tokens_) return false;
    return !visible_.has_value() || (known.traits.checks_keys && known.address.key.empty() &&
                                     std::count(visible_->begin(), visible_->end(), engine) > 0);
  }

  std::vector<uint32_t> EnginesExcept(std::vector<uint32_t> avoided) const {
    for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
      const bool is_excluded = !continuation_.possible() && !MayAccept(engine);
      const bool is_other = ticket_ != nullptr && ticket_->engine != engine;
      if (is_excluded || is_other || all_->clears_.HasMissed(engine, client_key_))
        avoided.push_back(engine);
    }
    return fleet_.roster().Candidates(model_, avoided);
  }

  // The engines among which the next attempt chooses.
  std::vector<uint32_t> Candidates() const {
    if (std::max(tried_.size() - spared_, deaths_) >= kMostAttempts) return {};
    std::vector<uint32_t> engines = EnginesExcept(tried_);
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
    continuation_ = Continuation();
    continues_ = false;
    const std::vector<uint32_t> engines = Candidates();
    if (engines.empty()) return models_left_.empty() ? GiveUp() : EnterNextModel();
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
    BeginCall(choice, now);
  }

  void BeginCall(const EngineChooser::Choice& choice, TimeUs now) {
    routed_->server = fleet_.url(choice.engine);
    ++routed_->attempts;
    ++fleet_.engine(choice.engine).counts.requests;
    call_ = Has(kOnlyLooks) ? fleet_.chooser().Send({}, {.engine = choice.engine}, false, now)
                            : fleet_.chooser().Send(route_.prompt, choice, route_.stream, now);
    Send();
  }

  // The engines that may continue the answer. One with a smaller context could end it too early.
  std::vector<uint32_t> Successors() const {
    std::vector<uint32_t> avoided = declined_;
    if (draining_.has_value()) avoided.push_back(draining_->engine);
    const std::vector<uint32_t> engines = EnginesExcept(std::move(avoided));
    std::vector<uint32_t> equals = continuation_.Equals(fleet_, engines, /*as_long=*/true);
    if (!equals.empty()) return equals;
    if (draining_.has_value()) return {draining_->engine};
    return continuation_.Equals(fleet_, engines, /*as_long=*/false);
  }

  // The call to `engine` has ended without the rest of the answer.
  void Recover(uint32_t engine) {
    if (draining_.has_value() && draining_->engine == engine) ReleaseDraining();
    Continue();
  }

  void Continue() {
    if (!continuation_.possible() || deaths_ >= kMostAttempts) {
      ReleaseDraining();
      if (answered_) return GiveUp();
      if (ticket_ == nullptr || deaths_ >= kMostAttempts) return TryNext();
      std::erase(tried_, ticket_->engine);  // The host starts it again.
      spared_ = std::min(spared_, tried_.size());
      return all_->waiting_.push_back(shared_from_this());
    }
    const TimeUs now = fleet_.Now();
    gives_up_at_ = std::min(gives_up_at_, now + fleet_.options().hang_timeout.count() * 1000);
    const std::vector<uint32_t> engines = Successors();
    if (engines.empty()) {
      if (!answered_ && !found_queue_full_ && HasAlternative()) return TryNext();
      return now >= gives_up_at_ ? GiveUp() : all_->waiting_.push_back(shared_from_this());
    }
    const EngineChooser::Choice choice = fleet_.chooser().Choose(route_.prompt, engines, now);
    if (draining_.has_value() && draining_->engine == choice.engine) {
      // It may have left the list, and then its traits are forgotten.
      mark_ = draining_->mark;
      setup_tag_ = draining_->setup_tag;
    } else if (const std::optional<ApiError> error = PrepareMark(choice.engine)) {
      return Fail(*error);
    }
    continues_ = true;
    BeginCall(choice, now);
    // The usage will describe the first call, so the chooser must not learn from it.
    call_->size = 0;
  }

  void OnHandedOver() {
    const uint32_t engine = call_->engine;
    EndCall({});
    spared_ += continues_ ? 0 : 1;
    draining_ = {engine, std::exchange(call_id_, 0), mark_, setup_tag_};
    ++call_number_;
    fleet_.Failed(engine, /*by_check=*/false, "it is shutting down");
    Continue();
  }

  void ReleaseDraining() {
    if (draining_.has_value()) fleet_.upstream().Cancel(draining_->call_id);
    draining_.reset();
  }

  void OnContinued() {
    ++all_->continued_;
    ReleaseDraining();
    declined_.clear();
    gives_up_at_ = kNever;
    const std::string_view id = FirstIdIn(head_);
    if (!id.empty()) all_->homes_.Add(id, call_->engine);
  }

  void OnDeclined(const HttpResponse& response) {
    const uint32_t engine = call_->engine;
    EndCall({});
    declined_.push_back(engine);
    found_queue_full_ |= response.status == 429;
    if (response.status == kMisdirectedRequest) fleet_.Forget(engine);
    Recover(engine);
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
    const auto self = shared_from_this();
    const uint32_t number = ++call_number_;
    events.on_head = [self](const HttpResponse& head) { self->OnHead(head); };
    events.on_body = [self, number](const HttpResponse& head, std::string_view piece) {
      return number != self->call_number_ || self->OnBody(head, piece);
    };
    events.on_end = [self, number](StatusOr<HttpResponse> response) {
      if (number == self->call_number_) self->OnEnd(std::move(response));
    };
    continuation_.OnSent();
    const HttpRequest& request = exchange_->request();
    const EngineAddress& engine = fleet_.engine(call_->engine).address;
    send_.target = engine.url.path + request.target;
    send_.headers = HeadersFor(engine);
    if (!mark_.empty() && Has(kSaltInQuery)) {  // The last salt in a query counts.
      const std::string path = request.target.substr(0, request.target.find_first_of("?#"));
      send_.target =
          fmt::format("{}{}?{}&cache_salt={}", engine.url.path, path, request.query, mark_);
    }
    const bool marks_body = !mark_.empty() && !Has(kSaltInQuery);
    if (!marks_body && !continues_) {
      call_id_ = fleet_.upstream().Send(engine.url, send_, std::move(events));
      return;
    }
    HttpClientRequest changed = {send_.method, send_.target, send_.headers,
                                 marks_body ? WithMark(send_.body, *fields_, mark_) : send_.body};
    changed.body.insert(0, continuation_.bookmarks());
    call_id_ = fleet_.upstream().Send(engine.url, changed, std::move(events));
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
    if (ticket_ != nullptr) headers.Add(kParentField, fleet_.options().parent_pass);
    if (!setup_tag_.empty()) headers.Add(kSetupField, setup_tag_);
    if (!mark_.empty() && fleet_.engine(call_->engine).traits.is_kvasir) {
      headers.Add(kClientField, FormatRouterClient(client_key_, routed_->key_name));
    }
    if (continues_ || (request.method == "POST" && fleet_.engine(call_->engine).traits.is_kvasir)) {
      headers.Add(kRouterField, std::to_string(continuation_.bookmarks().size()));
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
    continuation_.OnHead(head, fleet_.engine(call_->engine).traits.context_tokens);
    if (continues_) {
      if (continuation_.framed()) OnContinued();
      return;
    }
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
    fleet_.engine(call_->engine).heard_at = fleet_.Now();
    if (!continuation_.framed()) return continues_ || Forward(head, piece);
    std::string data = continuation_.Read(piece);
    collects_ = continuation_.is_whole();
    const size_t bytes = send_.body.size() + continuation_.bytes() + (collects_ ? data.size() : 0);
    if (!continuation_.dropped() && exchange_->Hold(bytes).has_value()) {
      ++all_->unkept_;
      continuation_.Drop();
      data += continuation_.Read("");
      (void)exchange_->Hold(send_.body.size());  // It is less than before.
    }
    collects_ &= !continuation_.dropped();
    const bool reads_on = data.empty() || Forward(continuation_.head(), data);
    if (continuation_.handed_over()) OnHandedOver();
    return reads_on;
  }

  // Takes a piece of the reply as the client is to get it. False: the client must read first.
  bool Forward(const HttpResponse& head, std::string_view piece) {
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
    answered_ = answered_ || !IsComment(piece);
    if (answered_ && !continuation_.possible()) std::string().swap(send_.body);
    if (route_.stream && call_->busy_us == 0 && reader_.has_answer()) {
      fleet_.chooser().OnAnswer(&*call_, fleet_.Now());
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
    if (continuation_.ended()) {
      response = continuation_.head();
    } else if (response.ok() && continuation_.framed()) {
      response = MakeStatus(StatusCode::kUnavailable, "its reply lacks the last frame");
    }
    if (!response.ok()) return OnFailure(response.status());
    if (continues_ && !continuation_.framed()) return OnDeclined(*response);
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
    const Fleet::Engine& refuser = fleet_.engine(engine);
    const bool lacks_response =
        !response_id_.empty() &&
        (status == 404 || (status == 400 && response->body.find("previous_response_not_found") !=
                                                std::string::npos));
    const bool may_be_elsewhere = lacks_response || (status == 404 && Has(kOnOneEngine));
    if (!may_be_elsewhere) models_left_.clear();
    if ((status == 400 && !lacks_response && refuser.traits.context_tokens > 0) ||
        (status == 401 && refuser.address.key.empty() && !client_key_.empty())) {
      return TryUnequal(engine, *std::move(response));
    }
    if (may_be_elsewhere || MayAnotherDoIt(status) || (IsEngineError(status) && IsInference())) {
      spared_ += may_be_elsewhere ? 1 : 0;
      refusal_ = *std::move(response);
      return TryNext();
    }
    PassOn(*std::move(response));
  }

  // In the middle of an update, another engine may know the client's key or have a larger context.
  void TryUnequal(uint32_t engine, HttpResponse refusal) {
    const bool is_about_key = refusal.status == 401;
    ++spared_;
    if (!is_about_key) min_context_tokens_ = fleet_.engine(engine).traits.context_tokens + 1;
    // If such an engine was only busy, the client should hear that and try again.
    const bool one_was_busy =
        refusal_.has_value() && MayAnotherDoIt(refusal_->status) &&
        std::any_of(tried_.begin(), tried_.end(), [this](uint32_t e) { return MayAccept(e); });
    if (!one_was_busy) refusal_ = std::move(refusal);
    if (!is_about_key || visible_.has_value()) return TryNext();
    all_->lists_.FindVisible(client_key_,
                             [self = shared_from_this()](const std::vector<uint32_t>& engines) {
                               self->visible_ = engines;
                               if (self->exchange_->connected()) self->TryNext();
                             });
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
    deaths_ += IsRefusedConnection(status) ? 0 : 1;
    Recover(engine);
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
      if (response.status / 100 != 2)
        exchange_->Write(
            ProtocolOf(exchange_->request().path).framing.frame("error", response.body));
      return exchange_->Finish();
    }
    (void)exchange_->Hold(0);  // The reply is charged in place of whole_.
    exchange_->Reply(response.status, TypeOf(response), std::move(response.body),
                     HeadersOf(response));
  }

  void GiveUp() {
    if (answered_) {
      ++all_->lost_;
      return Fail(
          NotAvailable("The server failed in the middle of this answer; send the request again"));
    }
    if (refusal_.has_value()) return PassOn(*std::move(refusal_));
    if (model_.empty()) return Fail(NoServerAnswers());
    Fail(NotAvailable("No server with this model answers at the moment; try again later"));
  }

  void Fail(const ApiError& error) {
    ReleaseDraining();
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
  HttpClientRequest send_;  // With the client's own body. While it may be sent again.
  std::optional<BodyFields> fields_;
  RouteRequest route_;
  std::string model_;
  std::string response_id_;  // A stored response that the request refers to.

  // With a ModelHost.
  std::shared_ptr<ModelTicket> ticket_;
  std::vector<uint32_t> models_left_;

  // The attempts.
  std::vector<uint32_t> tried_;  // Engines.
  size_t spared_ = 0;            // Those of them that do not count: they were unfit, or drained.
  size_t deaths_ = 0;            // Engines that have failed while they had the request.
  uint64_t min_context_tokens_ = 0;
  std::optional<std::vector<uint32_t>> visible_;  // To the client's key, once an engine refused it.
  std::vector<uint32_t> erred_;                   // Those that answered with an error.
  uint32_t restarts_ = 0;
  std::optional<EngineChooser::Call> call_;
  HttpUpstream::CallId call_id_ = 0;
  uint32_t call_number_ = 0;  // The events of earlier calls are ignored.
  std::string mark_;          // Empty: the request goes unchanged.
  bool mark_refused_ = false;
  std::string setup_tag_;                // The setup for which the mark was decided.
  std::optional<HttpResponse> refusal_;  // The reply of the engine that was tried last.

  // The search for an engine that continues the answer.
  Continuation continuation_;
  bool continues_ = false;  // The current call does.
  std::optional<Draining> draining_;
  std::vector<uint32_t> declined_;  // Engines.
  bool found_queue_full_ = false;   // Then waiting is better than starting again.
  TimeUs asks_again_at_ = 0;
  TimeUs gives_up_at_ = kNever;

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

void Relays::OnTime() {
  if (waiting_.empty()) return;
  // The pauses between the checks of a failed engine grow longer than an answer waits.
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const Fleet::Engine& known = fleet_.engine(engine);
    const bool is_hosted = known.address.url.tls && !known.traits.is_kvasir;
    if (!is_hosted) fleet_.roster().OnReply(engine, fleet_.Now());
  }
  for (const std::shared_ptr<Relay>& relay : std::exchange(waiting_, {})) relay->OnTime();
}

void Relays::AppendMetrics(PrometheusText* out) const {
  out->Counter("kvasir_route_retries_total", "Requests retried on another engine", retries_);
  out->Counter("kvasir_route_refused_total", "Requests refused by --ttft-limit", refused_);
  out->Counter("kvasir_route_continued_total",
               "Times that an engine continued an interrupted stream", continued_);
  out->Gauge("kvasir_route_waiting_answers", "Interrupted streams that wait for an engine",
             waiting_.size());
  out->Counter("kvasir_route_unkept_answers_total",
               "Streams that could not have been continued, for lack of --request-memory", unkept_);
  out->Counter("kvasir_route_lost_answers_total",
               "Streams that ended with an error, because no engine continued them", lost_);
}

}  // namespace kvasir
