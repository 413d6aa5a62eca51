#include "http/upstream.h"

#include <fmt/format.h>

#include <boost/asio/connect.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/ssl.hpp>
#include <boost/asio/write.hpp>
#include <optional>

#include "base/check.h"

namespace kvasir {
namespace {

namespace asio = boost::asio;
using ErrorCode = boost::system::error_code;
using Tcp = asio::ip::tcp;

constexpr size_t kUpstreamReadBytes = 64 << 10;
constexpr size_t kTlsReadBytes = 16 << 10;  // The longest record of TLS.
constexpr TimeUs kConnectUs = 5'000'000;
// Shorter than what common servers wait for the next request (5 s is Node's and uvicorn's), so that
// a kept connection is seldom closed just when it is used.
constexpr TimeUs kKeepUs = 4'000'000;
// When thousands of requests are refused at once, their connections would use up the open files.
constexpr size_t kMostKept = 100;

std::string RequestBytes(const HttpClientRequest& request, std::string_view host, uint16_t port) {
  std::string out =
      fmt::format("{} {} HTTP/1.1\r\nHost: {}{}\r\n", request.method, request.target,
                  Bracketed(host), port == 80 ? std::string() : fmt::format(":{}", port));
  for (const auto& [name, value] : request.headers) {
    KV_CHECK(IsHttpToken(name));
    KV_CHECK(value.find_first_of(std::string_view("\r\n\0", 3)) == std::string::npos);
    out += fmt::format("{}: {}\r\n", name, value);
  }
  if (request.has_body()) out += fmt::format("Content-Length: {}\r\n", request.body.size());
  return out + "\r\n" + request.body;
}

}  // namespace

// One connection and the call on it.
class HttpUpstream::Connection : public std::enable_shared_from_this<HttpUpstream::Connection> {
 public:
  Connection(HttpUpstream* owner, Url url)
      : owner_(owner), url_(std::move(url)), socket_(owner->loop_) {}

  const Url& url() const { return url_; }
  TimeUs deadline() const { return std::min(deadline_, connect_deadline_); }
  TimeUs used_at() const { return used_at_; }
  bool active() const { return owner_ != nullptr; }

  // Sends a request over this connection, which is opened if it is new.
  void Begin(CallId id, std::string request, bool to_head_request, HttpCallEvents events,
             TimeUs deadline) {
    id_ = id;
    request_ = std::move(request);
    events_ = std::move(events);
    deadline_ = deadline;
    answered_ = told_head_ = paused_ = false;
    parser_.emplace(to_head_request, [this](std::string_view piece) {
      // The event may cancel the call. The parser then still returns to Take.
      TellHead();
      if (owner_ != nullptr && !events_.on_body(parser_->response(), piece)) paused_ = true;
      return true;
    });
    if (socket_.is_open()) {
      kept_ = true;
      Write();
    } else {
      Resolve();
    }
  }

  void Resume() {
    if (!std::exchange(paused_, false) || reading_) return;
    reading_ = true;
    // Not at once: the caller may be in the middle of something.
    asio::post(owner_->loop_, [self = shared_from_this()] {
      self->reading_ = false;
      if (self->owner_ != nullptr) self->Read();
    });
  }

  // The connection is dropped; no event follows.
  void Abandon() {
    owner_ = nullptr;
    ErrorCode ignored;
    socket_.close(ignored);
    resolver_.reset();
  }

  void Fail(StatusCode code, std::string_view reason) {
    const auto self = shared_from_this();
    const auto on_end = std::move(events_.on_end);
    owner_->calls_.erase(id_);
    Abandon();
    on_end(MakeStatus(code, "{}: {}", url_.server().Text(), reason));
  }

  // Whether the server has closed the connection, or sent data without a request.
  bool Spent() {
    char byte;
    ErrorCode error;
    socket_.receive(asio::buffer(&byte, 1), Tcp::socket::message_peek, error);
    return error != asio::error::would_block;
  }

 private:
  void Resolve() {
    connect_deadline_ = owner_->clock_.Now() + kConnectUs;
    resolver_.emplace(owner_->loop_);
    resolver_->async_resolve(
        url_.server().host, fmt::format("{}", url_.server().port), Tcp::resolver::numeric_service,
        [self = shared_from_this()](ErrorCode error, const Tcp::resolver::results_type& found) {
          if (self->owner_ == nullptr) return;
          if (error) return self->Fail(StatusCode::kUnavailable, error.message());
          self->Connect(found);
        });
  }

  void Connect(const Tcp::resolver::results_type& found) {
    asio::async_connect(socket_, found,
                        [self = shared_from_this()](ErrorCode error, const Tcp::endpoint&) {
                          if (self->owner_ == nullptr) return;
                          if (error == asio::error::connection_refused)
                            return self->Fail(StatusCode::kNotFound, error.message());
                          if (error) return self->Fail(StatusCode::kUnavailable, error.message());
                          self->resolver_.reset();
                          ErrorCode ignored;
                          self->socket_.set_option(Tcp::no_delay(true), ignored);
                          self->socket_.non_blocking(true, ignored);
                          self->url_.tls ? self->ShakeHands() : self->Write();
                        });
  }

  void ShakeHands() {
    std::optional<TlsContext> trusted = owner_->tls_.get();
    if (!trusted.has_value()) {
      const StatusOr<TlsContext> system = TlsContext::ForClient("");
      if (!system.ok()) return Fail(StatusCode::kUnavailable, MessageOf(system.status()));
      trusted = *system;
      owner_->tls_.Set(trusted);
    }
    tls_.emplace(socket_, trusted->Connect(TlsContext::kNoSocket, url_.server().host).release());
    tls_->async_handshake(asio::ssl::stream_base::client,
                          [self = shared_from_this()](ErrorCode error) {
                            if (self->owner_ == nullptr) return;
                            if (error) return self->FailHandshake(error.message());
                            self->tls_read_.resize(kTlsReadBytes);
                            self->Write();
                          });
  }

  void FailHandshake(std::string reason) {
    if (const auto result = SSL_get_verify_result(tls_->native_handle()); result != X509_V_OK) {
      reason += fmt::format(": {}; check the host name and --server-ca",
                            X509_verify_cert_error_string(result));
    }
    Fail(StatusCode::kUnavailable, reason);
  }

  // If writing fails, the server may still have answered: it need not read a body that it refuses.
  void Write() {
    connect_deadline_ = kNever;
    const auto written = [self = shared_from_this()](ErrorCode, size_t) {
      if (self->owner_ == nullptr) return;
      std::string().swap(self->request_);  // Assigning an empty string would keep the memory.
      self->Read();
    };
    if (tls_.has_value()) {
      asio::async_write(*tls_, asio::buffer(request_), written);
    } else {
      asio::async_write(socket_, asio::buffer(request_), written);
    }
  }

  // Without TLS it waits before it reads, so that a connection with nothing to read needs no buffer.
  void Read() {
    if (paused_ || reading_) return;
    reading_ = true;
    if (tls_.has_value()) {
      return tls_->async_read_some(asio::buffer(tls_read_),
                                   [self = shared_from_this()](ErrorCode error, size_t count) {
                                     self->reading_ = false;
                                     if (self->owner_ != nullptr)
                                       self->Take(error, {self->tls_read_.data(), count});
                                   });
    }
    socket_.async_wait(Tcp::socket::wait_read, [self = shared_from_this()](ErrorCode) {
      self->reading_ = false;
      if (self->owner_ == nullptr) return;
      std::vector<char>& buffer = self->owner_->read_;
      ErrorCode error;
      const size_t count = self->socket_.read_some(asio::buffer(buffer), error);
      if (error == asio::error::would_block) return self->Read();
      self->Take(error, {buffer.data(), count});
    });
  }

  void Take(ErrorCode error, std::string_view bytes) {
    if (error == asio::error::eof) {
      if (answered_ && parser_->FeedEnd().ok()) return End(/*keep=*/false);
      return Break("the connection was closed before the response was complete");
    }
    if (error) return Break(error.message());
    answered_ = true;
    if (!input_.empty()) bytes = input_.append(bytes);
    const StatusOr<size_t> used = parser_->Feed(bytes);
    if (owner_ == nullptr) return;  // Cancelled by on_body.
    if (!used.ok()) return Fail(StatusCode::kInvalidArgument, MessageOf(used.status()));
    TellHead();
    if (owner_ == nullptr) return;
    input_ = std::string(bytes.substr(*used));
    if (parser_->done()) return End(parser_->keep_alive() && input_.empty());
    Read();
  }

  void TellHead() {
    if (owner_ == nullptr || !parser_->head_done() || std::exchange(told_head_, true)) return;
    events_.on_head(parser_->response());
  }

  void Break(std::string_view reason) {
    Fail(kept_ && !answered_ ? StatusCode::kAborted : StatusCode::kUnavailable, reason);
  }

  void End(bool keep) {
    const auto self = shared_from_this();
    HttpResponse response = std::move(parser_->response());
    const auto on_end = std::move(events_.on_end);
    events_ = {};
    HttpUpstream* owner = owner_;
    owner->calls_.erase(id_);
    used_at_ = owner->clock_.Now();
    if (keep) {
      owner->Keep(self);
    } else {
      Abandon();
    }
    on_end(std::move(response));
  }

  HttpUpstream* owner_;  // nullptr: abandoned.
  const Url url_;
  Tcp::socket socket_;
  std::optional<asio::ssl::stream<Tcp::socket&>> tls_;
  std::vector<char> tls_read_;
  std::optional<Tcp::resolver> resolver_;
  CallId id_ = 0;
  std::string request_;  // Until it has been sent.
  HttpCallEvents events_;
  std::optional<HttpResponseParser> parser_;
  std::string input_;  // Received and not yet parsed.
  TimeUs deadline_ = kNever;
  TimeUs connect_deadline_ = kNever;
  TimeUs used_at_ = 0;
  bool kept_ = false;      // Not the first call on this connection.
  bool answered_ = false;  // A byte of the response has come.
  bool told_head_ = false;
  bool paused_ = false;
  bool reading_ = false;
};

HttpUpstream::HttpUpstream(HttpServer& server, const Clock& clock)
    : loop_(server.loop()),
      clock_(clock),
      tls_(server.options().upstream_tls),
      read_(kUpstreamReadBytes) {}

HttpUpstream::~HttpUpstream() { Close(); }

HttpUpstream::CallId HttpUpstream::Send(const Url& url, const HttpClientRequest& request,
                                        HttpCallEvents events, std::chrono::milliseconds timeout) {
  const CallId id = ++last_id_;
  std::shared_ptr<Connection> connection = KeptConnection(url);
  if (connection == nullptr) connection = std::make_shared<Connection>(this, url);
  calls_.emplace(id, connection);
  const TimeUs deadline = timeout.count() == 0 ? kNever : clock_.Now() + timeout.count() * 1000;
  // The header Host leaves out the port that belongs to the scheme.
  const uint16_t port = url.tls && url.server().port == 443 ? 80 : url.server().port;
  connection->Begin(id, RequestBytes(request, url.server().host, port), request.method == "HEAD",
                    std::move(events), deadline);
  return id;
}

std::shared_ptr<HttpUpstream::Connection> HttpUpstream::KeptConnection(const Url& url) {
  const auto found = kept_.find(url.text);
  if (found == kept_.end()) return nullptr;
  std::vector<std::shared_ptr<Connection>>& connections = found->second;
  while (!connections.empty()) {
    const std::shared_ptr<Connection> connection = std::move(connections.back());
    connections.pop_back();
    if (!connection->Spent()) return connection;
    connection->Abandon();
  }
  return nullptr;
}

void HttpUpstream::Keep(std::shared_ptr<Connection> connection) {
  size_t count = 0;
  for (const auto& [url, connections] : kept_) count += connections.size();
  if (count >= kMostKept) return connection->Abandon();
  kept_[connection->url().text].push_back(std::move(connection));
}

void HttpUpstream::Cancel(CallId id) {
  const auto found = calls_.find(id);
  if (found == calls_.end()) return;
  const std::shared_ptr<Connection> connection = std::move(found->second);
  calls_.erase(found);
  connection->Abandon();
}

void HttpUpstream::Resume(CallId id) {
  const auto found = calls_.find(id);
  if (found != calls_.end()) found->second->Resume();
}

void HttpUpstream::OnTime() {
  const TimeUs now = clock_.Now();
  std::vector<std::shared_ptr<Connection>> late;
  for (const auto& [id, connection] : calls_) {
    if (connection->deadline() <= now) late.push_back(connection);
  }
  for (const auto& connection : late) {
    // An earlier one's event may have cancelled it.
    if (connection->deadline() <= now && connection->active()) {
      connection->Fail(StatusCode::kDeadlineExceeded, "no answer in time");
    }
  }
  for (auto it = kept_.begin(); it != kept_.end();) {
    std::erase_if(it->second, [now](const std::shared_ptr<Connection>& connection) {
      if (connection->used_at() + kKeepUs > now) return false;
      connection->Abandon();
      return true;
    });
    it = it->second.empty() ? kept_.erase(it) : std::next(it);
  }
}

void HttpUpstream::Close() {
  for (const auto& [id, connection] : std::exchange(calls_, {})) connection->Abandon();
  for (const auto& [url, connections] : std::exchange(kept_, {})) {
    for (const auto& connection : connections) connection->Abandon();
  }
}

void HttpUpstream::Post(std::function<void()> function) { asio::post(loop_, std::move(function)); }

}  // namespace kvasir
