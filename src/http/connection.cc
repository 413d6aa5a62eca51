#include "http/connection.h"

#include <fmt/format.h>
#include <malloc.h>

#include <algorithm>
#include <ctime>
#include <utility>

#include "base/byte_size.h"
#include "base/check.h"
#include "base/rng.h"
#include "base/strings.h"
#include "http/content_coding.h"
#include "io/address_limits.h"

namespace kvasir {
namespace {

TimeUs Us(std::chrono::milliseconds duration) { return duration.count() * 1000; }

// Control characters become spaces, so that no value can end its line early.
void AppendField(std::string_view name, std::string_view value, std::string* out) {
  out->append(name).append(": ");
  for (const char c : value) {
    const auto byte = static_cast<unsigned char>(c);
    out->push_back(byte < 0x20 || byte == 0x7f ? ' ' : c);
  }
  out->append("\r\n");
}

// `text` may quote what a client sent, which need not be UTF-8.
std::string JsonText(std::string_view text) {
  std::string out = "\"";
  for (const char c : text) {
    if (c == '"' || c == '\\') out.push_back('\\');
    out.push_back(c >= 0x20 && c < 0x7f ? c : '?');
  }
  return out + '"';
}

std::string ErrorJson(const HttpError& error) {
  return fmt::format(R"({{"error": {{"message": {}, "type": "{}", "param": null, "code": {}}}}})",
                     JsonText(error.message),
                     error.status >= 500   ? "server_error"
                     : error.status == 429 ? "rate_limit_error"
                                           : "invalid_request_error",
                     JsonText(error.code));
}

// "Sun, 06 Nov 1994 08:49:37 GMT".
std::string HttpDate(time_t seconds) {
  struct tm utc {};
  char text[64];
  KV_CHECK(gmtime_r(&seconds, &utc) != nullptr);
  return std::string(text, std::strftime(text, sizeof(text), "%a, %d %b %Y %H:%M:%S GMT", &utc));
}

bool HasBody(int status) { return status != 204 && status != 304; }

// `ulimit -d` may leave less than the budget, and an allocation that it refuses ends the process.
std::optional<HttpError> CheckDataLimit(size_t body_bytes, size_t copy_count) {
  constexpr size_t kExemptBytes = 64 << 10, kMaxHandlerBytes = 1 << 30;
  if (body_bytes <= kExemptBytes) return std::nullopt;
  const uint64_t free_bytes = FreeDataBytes();
  if (std::min(body_bytes * copy_count, kMaxHandlerBytes) <= free_bytes) return std::nullopt;
  return HttpError{413, "body_too_large",
                   fmt::format("The body is too large for the {} of memory that the server's "
                               "`ulimit -d` leaves now. Send less, or raise that limit.",
                               ShownBytes(free_bytes))};
}

// Empties `text` and frees its memory, which clear() and assigning an empty string do not.
void Release(std::string* text) { std::string().swap(*text); }

// JSON is always UTF-8, but some clients assume Latin-1 unless the header says otherwise.
std::string_view WithCharset(std::string_view content_type) {
  return content_type == "application/json" ? "application/json; charset=utf-8" : content_type;
}

}  // namespace

bool IsDecidedByServer(std::string_view name) {
  for (const std::string_view own : {"Content-Length", "Transfer-Encoding", "Connection", "Date",
                                     "Content-Type", "X-Request-Id", "Request-Id"}) {
    if (EqualsIgnoreCase(name, own)) return true;
  }
  constexpr std::string_view kCors = "Access-Control-";
  return StartsWithIgnoreCase(name, kCors);
}

StatusOr<std::shared_ptr<HttpService>> HttpService::Create(HttpServer::Options options,
                                                           std::vector<HttpRoute> routes) {
  auto service = std::make_shared<HttpService>(std::move(options));
  KV_ASSIGN_OR_RETURN(service->router, HttpRouter::Create(std::move(routes)));
  if (const std::optional<std::string>& origins = service->options.cors_origin) {
    KV_ASSIGN_OR_RETURN(service->origins, OriginPolicy::Create(*origins));
  }
  return service;
}

HttpConnection::HttpConnection(std::shared_ptr<HttpService> service, std::string peer)
    : service_(std::move(service)),
      peer_(std::move(peer)),
      parser_({.header_bytes = service_->options.max_header_bytes,
               .body_bytes = service_->options.max_body_bytes}),
      share_(&service_->memory) {}

// --- events ---

void HttpConnection::OnOpen() {
  phase_deadline_ = Now() + Us(service_->options.idle_timeout);
  share_.OnEvicted([weak = weak_from_this()] {
    if (const auto self = weak.lock()) self->Post([self] { self->OnEvicted(); });
  });
}

void HttpConnection::OnOpenRefused() {
  Refuse(
      {503, "too_many_connections",
       fmt::format("The server has too many open connections; the limit is {} (--max-connections).",
                   service_->options.max_connections)});
}

void HttpConnection::OnPlainText() {
  if (phase_ != Phase::kReceiving) return;
  Refuse(
      {400, "https_required", "This port speaks HTTPS; use an address that begins with https://."});
}

void HttpConnection::OnBytes(std::string_view bytes) {
  if (phase_ == Phase::kClosed) return;
  if (phase_ == Phase::kLingering) {
    // Most clients read a refusal only after they have sent the whole body.
    if (ClientMoved(bytes.size())) phase_deadline_ = std::min(Now() + kLingerUs, linger_end_);
    return;
  }
  // The rest of a refused request needs no memory.
  if (phase_ == Phase::kFlushing && !keep_alive_) return;
  input_.append(bytes);
  if (phase_ == Phase::kReceiving) {
    ClientMoved(bytes.size());
    Receive();
  } else if (Charge().has_value()) {
    // There is no room for further requests. Clients send those again that got no answer.
    Release(&input_);
    keep_alive_ = false;
  }
}

void HttpConnection::OnReadEnd() {
  read_ended_ = true;
  if (phase_ == Phase::kHandling) {
    Disconnect(HttpDisconnect::kHungUp);
  } else if (phase_ != Phase::kFlushing) {  // A half-closed client still gets its reply.
    Close();
  }
}

void HttpConnection::OnWritten(size_t count) {
  KV_CHECK_LE(count, in_flight_);
  in_flight_ -= count;
  write_deadline_ = queued_bytes() > 0 ? Now() + Us(service_->options.write_timeout) : kNever;
  ClientMoved(count);
  if (in_flight_ == 0) taken_bytes_ = 0;
  if (queued_bytes() > 0) return;
  if (phase_ != Phase::kReceiving) share_.set_lags_at(kNever);
  Charge();
  if (on_flushed_) Post(std::exchange(on_flushed_, nullptr));
  if (phase_ == Phase::kFlushing) AfterFlush();
}

void HttpConnection::OnBroken() {
  in_flight_ = 0;
  if (phase_ == Phase::kHandling) {
    Disconnect(HttpDisconnect::kHungUp);
  } else {
    Close();
  }
}

void HttpConnection::OnTime() {
  if (phase_ == Phase::kClosed) return;
  const TimeUs now = Now();
  if (now >= write_deadline_) return DropSlowReader();
  if (now >= phase_deadline_) {
    phase_deadline_ = kNever;
    if (phase_ != Phase::kReceiving || parser_.state() == HttpRequestParser::State::kEmpty) {
      Close();
      return;
    }
    ++service_->request_timeouts;
    const HttpServer::Options& options = service_->options;
    const auto limit = in_body_ ? options.body_timeout : options.header_timeout;
    Refuse({408, "request_timeout",
            fmt::format("The {} did not arrive in time; the limit is {} ms.",
                        in_body_ ? "body" : "headers", limit.count())});
  }
  if (now >= comment_at_) {
    // No empty line after it: that is the end of an event, and OpenAI's client for Go fails on an
    // event without data.
    if (queued_bytes() == 0) OutputPiece(": keep-alive\n");
    comment_at_ = now + Us(service_->options.keep_alive_comment_interval);
  }
  if (now >= reply_deadline_) {
    reply_deadline_ = kNever;
    Post(std::exchange(on_deadline_, nullptr));
  }
}

void HttpConnection::Drain() {
  draining_ = true;
  keep_alive_ = false;
  const bool idle =
      phase_ == Phase::kReceiving && parser_.state() == HttpRequestParser::State::kEmpty;
  if (idle) Close();
}

void HttpConnection::Stop() {
  if (phase_ == Phase::kHandling) {
    Disconnect(HttpDisconnect::kStopped);
  } else {
    Close();
  }
}

// --- what the deriving class has to do ---

bool HttpConnection::wants_read() const {
  if (read_ended_ || phase_ == Phase::kClosed) return false;
  return phase_ == Phase::kReceiving || phase_ == Phase::kLingering ||
         input_.size() < kPipelineBytes;
}

std::string HttpConnection::TakeOutput() {
  KV_CHECK_EQ(in_flight_, 0u);
  std::string bytes;
  bytes.swap(output_.empty() ? large_body_ : output_);
  in_flight_ = bytes.size();
  taken_bytes_ = bytes.capacity();
  return bytes;
}

TimeUs HttpConnection::deadline() const {
  return std::min({phase_deadline_, write_deadline_, comment_at_, reply_deadline_});
}

// --- receiving ---

void HttpConnection::Receive() {
  using State = HttpRequestParser::State;
  while (phase_ == Phase::kReceiving && !input_.empty()) {
    const State before = parser_.state();
    const size_t used = parser_.Feed(input_);
    input_.erase(0, used);
    if (input_.empty()) Release(&input_);
    if (before == State::kEmpty) share_.set_lags_at(Now() + kLagUs);
    if (const std::optional<HttpError> error = Charge()) return Refuse(*error);
    switch (parser_.state()) {
      case State::kEmpty:
        return;
      case State::kHeaders:
        if (before == State::kEmpty) {
          phase_deadline_ = Now() + Us(service_->options.header_timeout);
        }
        return;
      case State::kBody:
        if (!in_body_) {
          in_body_ = true;
          BodyBegins();
        } else if (used == 0) {
          return;
        }
        break;
      case State::kDone:
        Dispatch();
        break;
      case State::kFailed:
        return Refuse(HttpError(*parser_.error()));  // A copy, because the parser is reset.
    }
  }
}

// A client that sends "Expect: 100-continue" learns about an error before it sends the body.
void HttpConnection::BodyBegins() {
  phase_deadline_ = Now() + Us(service_->options.body_timeout);
  if (!parser_.expects_continue()) return;
  HttpRouter::Match match;
  if (const auto error = Objection(&match)) {
    BeginReply();
    ReplyError(*error, AllowOf(match), /*close=*/true);
  } else if (input_.empty()) {
    Output("HTTP/1.1 100 Continue\r\n\r\n");
  }
}

std::optional<HttpError> HttpConnection::Objection(HttpRouter::Match* match) {
  if (parser_.error()) return parser_.error();
  HttpRequest& request = parser_.request();
  if (service_->options.rewrite_path) service_->options.rewrite_path(&request.path);
  if (std::optional<HttpError> error = service_->origins.Check(request.headers)) return error;
  *match = service_->router.Find(request.method, request.path);
  if (match->route != nullptr) return std::nullopt;
  if (match->allow.empty()) {
    return HttpError{
        404, "unknown_url",
        fmt::format("Unknown request URL: {} {}.", request.method, Excerpt(request.path))};
  }
  if (IsPreflight(*match)) return std::nullopt;
  return HttpError{405, "method_not_allowed",
                   fmt::format("{} is not a method of {}; it has {}.", request.method,
                               Excerpt(request.path), match->allow)};
}

bool HttpConnection::IsPreflight(const HttpRouter::Match& match) {
  const HttpRequest& request = parser_.request();
  if (request.method != "OPTIONS" || !service_->origins.lists_origins()) return false;
  return match.route == nullptr || request.headers.Find("Access-Control-Request-Method") != nullptr;
}

HttpHeaders HttpConnection::AllowOf(const HttpRouter::Match& match) {
  HttpHeaders headers;
  if (match.route == nullptr && !match.allow.empty()) headers.Add("Allow", match.allow);
  return headers;
}

// The end of the request is known, so the connection stays open even if the request has an error.
void HttpConnection::Dispatch() {
  HttpRouter::Match match;
  const auto error = Objection(&match);
  const bool preflight = !error && IsPreflight(match);
  const bool keep_alive = parser_.keep_alive();
  request_bytes_ = parser_.held_bytes();
  HttpRequest request = BeginReply();
  keep_alive_ = keep_alive && !draining_;
  if (error) {
    ReplyError(*error, AllowOf(match), /*close=*/false);
  } else if (preflight) {
    Preflight(request, match);
  } else {
    request.peer = peer_;
    request.request_id = request_id_;
    request.received_us = Now();
    request.path_parameter = std::move(match.parameter);
    const auto& has_right_key = service_->options.has_right_key;
    if (has_right_key && HasSecondKey(request) && !has_right_key(request))
      request.headers.Remove("Authorization");
    if (!request.body.empty() && has_right_key && !has_right_key(request)) {
      Release(&request.body);
      return CallHandler(*match.route, std::move(request));
    }
    // A compressed body waits as it is, in the queue for its decoded size.
    const size_t bytes = DecodedBytesUpTo(kLargestBodyBytes, request);
    if (bytes > kLargeBodyBytes) return WaitForTurn(*match.route, std::move(request), bytes);
    Handle(*match.route, std::move(request));
  }
}

std::optional<HttpError> HttpConnection::Decompress(HttpRequest* request) {
  BodyCoding coding;
  if (auto error = MeasureBody(*request, service_->options.max_body_bytes, &coding)) return error;
  // Parsing can take 80 times a body's size, and other handlers run meanwhile.
  const size_t body_bytes = std::max<size_t>(request->body.size(), coding.decoded_bytes);
  if (auto error = CheckDataLimit(body_bytes, /*copy_count=*/128)) {
    ++service_->memory_refusals;
    return error;
  }
  if (coding.kind == BodyCoding::Kind::kNone) return std::nullopt;
  // While it is decoded, the body is in memory in both forms.
  if (auto error = Hold(coding.decoded_bytes)) return error;
  request_bytes_ -= request->body.capacity();
  DecodeBody(coding, request);
  request_bytes_ += std::exchange(handler_bytes_, 0);
  return Charge();
}

void HttpConnection::WaitForTurn(const HttpRoute& route, HttpRequest request, size_t body_bytes) {
  const bool largest = body_bytes > kLargestBodyBytes;
  turns_ = largest ? &service_->largest_bodies : &service_->large_bodies;
  const size_t key = std::hash<std::string_view>()(ShownKey(request));
  waiting_ = std::move(request);
  turns_->Join(this, key, [self = shared_from_this(), &route] {
    self->Post([self, &route] { self->TakeTurn(route); });
  });
}

void HttpConnection::TakeTurn(const HttpRoute& route) {
  if (!waiting_.has_value()) return;  // The client has left.
  Handle(route, *std::exchange(waiting_, std::nullopt));
  // The heap would keep the pages of a million small values that the handler has freed.
  if (turns_ == &service_->largest_bodies) malloc_trim(0);
  EndTurn();
}

void HttpConnection::EndTurn() {
  if (turns_ != nullptr) std::exchange(turns_, nullptr)->Leave(this);
}

void HttpConnection::Handle(const HttpRoute& route, HttpRequest request) {
  if (const std::optional<HttpError> error = Decompress(&request)) {
    ReplyError(*error, {}, /*close=*/false);
    return Pump();
  }
  CallHandler(route, std::move(request));
}

void HttpConnection::CallHandler(const HttpRoute& route, HttpRequest request) {
  ++service_->requests;
  handled_at_ = Now();
  route.handler(std::make_shared<HttpExchange>(std::move(request), shared_from_this()));
}

HttpRequest HttpConnection::BeginReply() {
  HttpRequest request = std::move(parser_.request());
  parser_.Reset();
  in_body_ = false;
  const std::string* id = request.headers.Find("X-Request-Id");
  if (id != nullptr && IsSaneRequestId(*id)) {
    request_id_ = *id;
  } else {
    request_id_ =
        fmt::format("req-{:016x}", Mix64(service_->request_id_seed + service_->next_request++));
  }
  cors_fields_ = service_->origins.ReplyFields(request.headers);
  method_ = request.method;
  path_ = request.path;
  version_ = request.version;
  head_only_ = request.method == "HEAD";
  keep_alive_ = streaming_ = chunked_ = false;
  large_piece_ = 0;
  phase_ = Phase::kHandling;
  phase_deadline_ = kNever;
  share_.set_lags_at(kNever);
  return request;
}

void HttpConnection::Refuse(const HttpError& error) {
  BeginReply();
  Release(&input_);
  ReplyError(error, {}, /*close=*/true);
}

// --- memory ---

std::optional<HttpError> HttpConnection::Charge(size_t more_output) {
  if (auto error = CheckDataLimit(parser_.held_bytes(), /*copy_count=*/32)) {
    ++service_->memory_refusals;
    return error;
  }
  // Each part is rounded by itself, so that a short write never needs the budget.
  size_t bytes = 0;
  for (const size_t part :
       {input_.capacity() + parser_.held_bytes(), request_bytes_, handler_bytes_,
        output_.capacity() + large_body_.capacity() + taken_bytes_ + more_output}) {
    bytes += part - part % kMemoryUnitBytes;
  }
  if (share_.Resize(bytes, Now())) return std::nullopt;
  ++service_->memory_refusals;
  const size_t most = service_->memory.max_share_bytes();
  if (bytes <= most) return MemoryIsFull();
  return HttpError{
      400, "request_too_large",
      fmt::format("This request and its reply need {} of memory or more, and the limit "
                  "is {} (half of --request-memory). Ask for less at once.",
                  ShownBytes(bytes), ShownBytes(most))};
}

HttpError HttpConnection::MemoryIsFull() const {
  return {429, "rate_limit_exceeded",
          fmt::format("The memory for requests and replies is full; the limit is {} for all "
                      "clients together (--request-memory). Try again later.",
                      ShownBytes(service_->memory.bytes()))};
}

std::optional<HttpError> HttpConnection::Hold(size_t bytes) {
  if (phase_ != Phase::kHandling) return std::nullopt;
  const size_t before = std::exchange(handler_bytes_, bytes);
  std::optional<HttpError> error = Charge();
  if (error.has_value()) handler_bytes_ = before;
  return error;
}

bool HttpConnection::ClientMoved(size_t bytes) {
  moved_bytes_ += bytes;
  if (moved_bytes_ < kLagBytes) return false;
  moved_bytes_ = 0;
  share_.set_lags_at(Now() + kLagUs);
  return true;
}

void HttpConnection::OnEvicted() {
  if (phase_ == Phase::kClosed) return;
  if (share_.lags_at() <= Now()) {
    ++service_->memory_refusals;
  } else if (!Charge().has_value()) {
    return;  // The client has caught up, and there is room again.
  }
  if (phase_ == Phase::kReceiving) {
    Refuse(MemoryIsFull());
  } else {
    DropSlowReader();
  }
  Pump();
}

// --- replying ---

bool HttpConnection::Abandoned() {
  if (phase_ == Phase::kHandling && Now() >= handled_at_ + kAbandonAfterUs && ClientHasClosed()) {
    Disconnect(HttpDisconnect::kHungUp);
    Pump();
  }
  return disconnect_ != HttpDisconnect::kNone;
}

int HttpConnection::Reply(int status, std::string_view content_type, std::string body,
                          const HttpHeaders& headers) {
  // Destroyed at the end of the function, because it may hold the exchange.
  const std::function<void()> callback = std::exchange(on_disconnect_, nullptr);
  if (phase_ != Phase::kHandling) return status;
  if (streaming_) return EndKeptAlive(status, body);
  const size_t length = body.size();
  if (head_only_ || !HasBody(status)) Release(&body);
  const bool large = body.size() >= kMemoryUnitBytes;
  if (large && body.capacity() > length + length / 8) body.shrink_to_fit();
  request_bytes_ = handler_bytes_ = 0;  // The reply takes their place.
  if (const std::optional<HttpError> error = Charge(large ? body.capacity() : 0)) {
    status = error->status;
    ReplyError(*error, {}, /*close=*/false);
  } else {
    Head(status, IsAscii(body) ? content_type : WithCharset(content_type), length, headers);
    large ? large_body_.swap(body) : Output(body);
    Complete();
  }
  Pump();
  return status;
}

// Ollama's client for Go parses every line, so the filler is no line break.
void HttpConnection::KeepAlive(TimeUs received_at, HttpHeaders headers) {
  const TimeUs after = Us(service_->options.reply_keepalive);
  if (phase_ != Phase::kHandling || after == 0 || version_ < 11) return;
  if (Now() < (streaming_ ? space_at_ : received_at + after)) return;
  if (streaming_ && queued_bytes() > 0) return;
  if (!streaming_) {
    headers.Add("X-Accel-Buffering", "no");  // Or nginx would collect the spaces.
    StartStream(200, "application/json", headers);
  }
  space_at_ = Now() + std::min(after / 2, kMaxSpacePauseUs);
  Write(" ");
}

int HttpConnection::EndKeptAlive(int status, std::string_view body) {
  request_bytes_ = handler_bytes_ = 0;  // The reply takes their place.
  if (const std::optional<HttpError> error = Charge(body.size())) status = error->status;
  if (status != 200) {  // An error's body would pass for an answer.
    Abandon();
    return status;
  }
  if (!body.empty()) OutputPiece(body);
  Finish();
  return status;
}

void HttpConnection::StartStream(int status, std::string_view content_type,
                                 const HttpHeaders& headers) {
  if (phase_ != Phase::kHandling) return;
  if (streaming_) return status == 200 ? void() : Abandon();
  streaming_ = true;
  chunked_ = version_ >= 11;
  if (!chunked_) keep_alive_ = false;  // The end of the connection ends the body.
  Head(status, WithCharset(content_type), std::nullopt, headers);
  const TimeUs interval = Us(service_->options.keep_alive_comment_interval);
  if (content_type.substr(0, 17) == "text/event-stream" && interval > 0 && !head_only_) {
    comment_at_ = Now() + interval;
  }
  Pump();
}

void HttpConnection::Write(std::string_view bytes) {
  if (phase_ != Phase::kHandling || bytes.empty() || head_only_) return;
  // A single piece above the limit (the log-probabilities of a long prompt) is not the client's
  // fault. The limit applies to the bytes that are queued in addition to it.
  const size_t limit = service_->options.write_limit_bytes;
  const size_t queued = queued_bytes();
  if (queued == 0) large_piece_ = 0;
  if (bytes.size() > limit) large_piece_ = std::max(large_piece_, bytes.size());
  const bool overflows = queued > 0 && queued + bytes.size() > limit + large_piece_;
  if (overflows || Charge(bytes.size()).has_value()) {
    Disconnect(HttpDisconnect::kTooSlow);
  } else {
    OutputPiece(bytes);
    if (comment_at_ != kNever) {
      comment_at_ = Now() + Us(service_->options.keep_alive_comment_interval);
    }
  }
  Pump();
}

void HttpConnection::Finish() {
  const std::function<void()> callback = std::exchange(on_disconnect_, nullptr);
  if (phase_ != Phase::kHandling) return;
  if (chunked_ && !head_only_) Output("0\r\n\r\n");
  Complete();
  Pump();
}

void HttpConnection::Uncork() {
  if (--corks_ == 0) Pump();
}

void HttpConnection::SetOnDisconnect(std::function<void()> callback) {
  if (phase_ == Phase::kHandling) {
    // The earlier callback is destroyed last, because it may hold the exchange.
    std::swap(on_disconnect_, callback);
  } else if (disconnect_ != HttpDisconnect::kNone && callback) {
    Post(std::move(callback));
  }
}

void HttpConnection::SetOnDeadline(TimeUs after, std::function<void()> callback) {
  if (phase_ != Phase::kHandling) return;
  std::swap(on_deadline_, callback);
  reply_deadline_ = Now() + after;
  Pump();
}

void HttpConnection::SetOnFlushed(std::function<void()> callback) {
  if (phase_ != Phase::kHandling) return;
  if (queued_bytes() == 0) {
    Post(std::move(callback));
  } else {
    std::swap(on_flushed_, callback);
  }
}

void HttpConnection::Abandon() {
  const std::function<void()> callback = std::exchange(on_disconnect_, nullptr);
  if (phase_ != Phase::kHandling) return;
  if (streaming_) {
    Close();
  } else {
    ReplyError({500, "no_reply", "The server dropped the request without an answer."}, {},
               /*close=*/false);
  }
  Pump();
}

void HttpConnection::Preflight(const HttpRequest& request, const HttpRouter::Match& match) {
  // A path with a route for OPTIONS belongs to a handler that takes every method.
  const std::string& allow =
      match.route == nullptr ? match.allow : *request.headers.Find("Access-Control-Request-Method");
  const std::string* wanted = request.headers.Find("Access-Control-Request-Headers");
  cors_fields_.Add("Access-Control-Allow-Methods", allow);
  cors_fields_.Add("Access-Control-Allow-Headers",
                   wanted != nullptr ? *wanted : "Authorization, Content-Type, X-Request-Id");
  cors_fields_.Add("Access-Control-Max-Age", "600");
  Head(204, "", std::nullopt, {});
  Complete();
}

void HttpConnection::ReplyError(const HttpError& error, HttpHeaders headers, bool close) {
  ++service_->requests_rejected;
  if (service_->options.on_rejection) {
    service_->options.on_rejection(
        {peer_, request_id_, method_, path_, error.status, error.message});
  }
  if (close) keep_alive_ = false;
  if (error.status == 429 || error.status == 503) headers.Add("Retry-After", "1");
  if (error.status == 415) headers.Add("Accept-Encoding", std::string(kAcceptedCodings));
  const auto& own_body = service_->options.error_body;
  const std::string body =
      (own_body ? own_body(path_, error) : std::nullopt).value_or(ErrorJson(error));
  Head(error.status, "application/json", body.size(), headers);
  if (!head_only_) Output(body);
  Complete();
}

void HttpConnection::Head(int status, std::string_view content_type, std::optional<uint64_t> length,
                          const HttpHeaders& headers) {
  KV_CHECK(status >= 200 && status <= 599);
  std::string out = fmt::format("HTTP/1.1 {} {}\r\n", status, HttpReason(status));
  AppendField("Date", HttpDate(std::time(nullptr)), &out);
  if (!content_type.empty()) AppendField("Content-Type", content_type, &out);
  if (chunked_) {
    AppendField("Transfer-Encoding", "chunked", &out);
  } else if (length && HasBody(status)) {
    AppendField("Content-Length", fmt::format("{}", *length), &out);
  }
  if (!keep_alive_) {
    AppendField("Connection", "close", &out);
  } else if (version_ < 11) {
    AppendField("Connection", "keep-alive", &out);
  }
  if (!request_id_.empty()) {
    AppendField("X-Request-Id", request_id_, &out);
    AppendField("Request-Id", request_id_, &out);  // Anthropic's clients read this one.
  }
  for (const auto& [name, value] : headers) {
    KV_CHECK(IsHttpToken(name) && !IsDecidedByServer(name));
    AppendField(name, value, &out);
  }
  if (service_->options.common_headers) {
    for (const auto& [name, value] : service_->options.common_headers()) {
      AppendField(name, value, &out);
    }
  }
  for (const auto& [name, value] : cors_fields_) AppendField(name, value, &out);
  Output(out + "\r\n");
}

void HttpConnection::Output(std::string_view bytes) {
  if (bytes.empty()) return;
  if (queued_bytes() == 0) {
    write_deadline_ = Now() + Us(service_->options.write_timeout);
    share_.set_lags_at(Now() + kLagUs);
  }
  output_.append(bytes);
}

void HttpConnection::OutputPiece(std::string_view bytes) {
  if (!chunked_) return Output(bytes);
  Output(fmt::format("{:x}\r\n", bytes.size()));
  output_.reserve(output_.size() + bytes.size() + 2);  // Or the last two bytes could double it.
  output_.append(bytes).append("\r\n");
}

// --- between requests, and the end ---

void HttpConnection::Complete() {
  phase_ = Phase::kFlushing;
  comment_at_ = reply_deadline_ = kNever;
  request_bytes_ = handler_bytes_ = 0;
  Charge();
  // Destroyed later, because it may hold the exchange that is replying.
  if (on_deadline_) Post([callback = std::exchange(on_deadline_, nullptr)] {});
  if (on_flushed_) Post([callback = std::exchange(on_flushed_, nullptr)] {});
  if (queued_bytes() == 0) AfterFlush();
}

void HttpConnection::AfterFlush() {
  if (read_ended_) {
    Close();
  } else if (!keep_alive_) {
    phase_ = Phase::kLingering;
    phase_deadline_ = Now() + kLingerUs;
    linger_end_ = Now() + Us(service_->options.body_timeout);
    Release(&input_);
    Charge();
  } else {
    phase_ = Phase::kReceiving;
    phase_deadline_ = Now() + Us(service_->options.idle_timeout);
    Receive();
  }
}

void HttpConnection::Disconnect(HttpDisconnect reason) {
  KV_CHECK(phase_ == Phase::kHandling);
  disconnect_ = reason;
  if (reason == HttpDisconnect::kHungUp) ++service_->hang_ups;
  if (reason == HttpDisconnect::kTooSlow) ++service_->too_slow;
  Close();
  if (on_disconnect_) Post(std::exchange(on_disconnect_, nullptr));
}

void HttpConnection::DropSlowReader() {
  if (phase_ == Phase::kHandling) return Disconnect(HttpDisconnect::kTooSlow);
  ++service_->too_slow;
  Close();
}

// The share stays until the connection is destroyed, because an exchange may still hold the body.
void HttpConnection::Close() {
  phase_ = Phase::kClosed;
  if (std::exchange(waiting_, std::nullopt).has_value()) EndTurn();
  phase_deadline_ = write_deadline_ = comment_at_ = reply_deadline_ = kNever;
  if (on_deadline_) Post([callback = std::exchange(on_deadline_, nullptr)] {});
  if (on_flushed_) Post([callback = std::exchange(on_flushed_, nullptr)] {});
  Release(&input_);
  Release(&output_);
  Release(&large_body_);
}

// --- HttpExchange ---
//
// A call that can destroy a callback which holds this exchange works on a copy of connection_.

HttpExchange::HttpExchange(HttpRequest request, std::shared_ptr<HttpConnection> connection)
    : request_(std::move(request)), connection_(std::move(connection)) {}

HttpExchange::~HttpExchange() {
  if (state_ == State::kDone) return;
  End();
  connection_->Post([connection = connection_] { connection->Abandon(); });
}

void HttpExchange::End() {
  if (on_end_) std::exchange(on_end_, nullptr)(*this);
}

HttpHeaders HttpExchange::WithReplyHeaders(const HttpHeaders& headers) const {
  HttpHeaders all = reply_headers_;
  for (const auto& [name, value] : headers) {
    if (reply_headers_.Find(name) == nullptr) all.Add(name, value);
  }
  return all;
}

void HttpExchange::Reply(int status, std::string_view content_type, std::string body,
                         const HttpHeaders& headers) {
  KV_CHECK(state_ == State::kWaiting);
  state_ = State::kDone;
  // Keeps this exchange, if the callback that Reply destroys is its last owner.
  const auto self = shared_from_this();
  complete_ = connected();
  status_ = connection_->Reply(status, content_type, std::move(body), WithReplyHeaders(headers));
  End();
}

std::optional<HttpError> HttpExchange::Hold(size_t bytes) {
  return state_ == State::kDone ? std::nullopt : connection_->Hold(bytes);
}

bool HttpExchange::Abandoned() const { return connection_->Abandoned(); }

void HttpExchange::KeepAlive(const HttpHeaders& headers) {
  if (state_ != State::kWaiting) return;
  connection_->KeepAlive(request_.received_us, WithReplyHeaders(headers));
}

void HttpExchange::StartStream(int status, std::string_view content_type,
                               const HttpHeaders& headers) {
  KV_CHECK(state_ == State::kWaiting);
  KV_CHECK(status != 204 && status != 304);  // These have no body.
  state_ = State::kStreaming;
  status_ = status;
  connection_->StartStream(status, content_type, WithReplyHeaders(headers));
}

void HttpExchange::Write(std::string bytes) {
  KV_CHECK(state_ == State::kStreaming);
  connection_->Write(bytes);
}

void HttpExchange::Finish() {
  KV_CHECK(state_ == State::kStreaming);
  state_ = State::kDone;
  complete_ = connected();
  End();
  const auto connection = connection_;
  connection->Finish();
}

void HttpExchange::Post(std::function<void()> function) {
  const auto connection = connection_;  // The function may be the last owner of this exchange.
  connection->Post(std::move(function));
}

void HttpExchange::OnDisconnect(std::function<void()> callback) {
  if (state_ == State::kDone) return;
  const auto connection = connection_;
  connection->SetOnDisconnect(std::move(callback));
}

void HttpExchange::OnDeadline(std::chrono::milliseconds after, std::function<void()> callback) {
  if (state_ == State::kDone) return;
  const auto connection = connection_;
  const auto us = std::chrono::duration_cast<std::chrono::microseconds>(after);
  connection->SetOnDeadline(us.count(), std::move(callback));
}

size_t HttpExchange::queued_bytes() const { return connection_->queued_bytes(); }

void HttpExchange::OnFlushed(std::function<void()> callback) {
  if (state_ == State::kDone) return;
  const auto connection = connection_;
  connection->SetOnFlushed(std::move(callback));
}

HttpDisconnect HttpExchange::disconnect() const { return connection_->disconnect(); }

HttpCork::HttpCork(const HttpExchange& exchange) : connection_(exchange.connection_) {
  connection_->Cork();
}

HttpCork::~HttpCork() { connection_->Uncork(); }

}  // namespace kvasir
