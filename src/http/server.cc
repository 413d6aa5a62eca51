// Sockets, timers and threads for HttpConnection.
#include "http/server.h"

#include <fmt/format.h>
#include <poll.h>

#include <algorithm>
#include <array>
#include <boost/asio/bind_executor.hpp>
#include <boost/asio/dispatch.hpp>
#include <boost/asio/executor_work_guard.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/host_name.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/ip/v6_only.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/steady_timer.hpp>
#include <boost/asio/strand.hpp>
#include <random>
#include <thread>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/mutex.h"
#include "http/connection.h"
#include "http/tls_filter.h"

namespace kvasir {
namespace {

namespace asio = boost::asio;
using ErrorCode = boost::system::error_code;
using Tcp = asio::ip::tcp;
using Strand = asio::strand<asio::io_context::executor_type>;
using Socket = asio::basic_stream_socket<Tcp, Strand>;
using Timer = asio::basic_waitable_timer<std::chrono::steady_clock,
                                         asio::wait_traits<std::chrono::steady_clock>, Strand>;

constexpr size_t kReadBytes = 16 << 10;
constexpr size_t kMinHeaderBytes = 256;
// Connections above the limit that may wait for their 503 at the same time.
constexpr size_t kMaxRefusing = 64;
// Pause before the next accept if the process has no descriptors left.
constexpr std::chrono::milliseconds kAcceptPause{50};

// A socket that listens on "::" sees the IPv4 address a.b.c.d as ::ffff:a.b.c.d.
asio::ip::address Unmapped(const asio::ip::address& address) {
  if (!address.is_v6() || !address.to_v6().is_v4_mapped()) return address;
  return asio::ip::make_address_v4(asio::ip::v4_mapped, address.to_v6());
}

std::string ToText(const Tcp::endpoint& endpoint) {
  const asio::ip::address address = Unmapped(endpoint.address());
  if (address.is_v6()) return fmt::format("[{}]:{}", address.to_string(), endpoint.port());
  return fmt::format("{}:{}", address.to_string(), endpoint.port());
}

}  // namespace

// The state that must outlive the server while a handler still holds an exchange, above all the
// io_context with its strands.
class HttpServer::Core : public std::enable_shared_from_this<HttpServer::Core> {
 public:
  class TcpConnection;

  explicit Core(std::shared_ptr<HttpService> service)
      : service_(std::move(service)), io_(service_->options.threads) {}

  Status Listen();
  void Start() KV_EXCLUDES(mutex_);
  void BeginDrain() KV_EXCLUDES(mutex_);
  bool WaitDrained(std::chrono::milliseconds timeout) KV_EXCLUDES(mutex_);
  void Stop() KV_EXCLUDES(mutex_);
  HttpServerCounters counters() const KV_EXCLUDES(mutex_);
  const Tcp::endpoint& endpoint() const { return endpoint_; }
  asio::io_context& loop() { return io_; }
  const Options& options() const { return service_->options; }
  MemoryBudget& memory() { return service_->memory; }
  void DropRoutes() { service_->router = HttpRouter(); }  // REQUIRES: Stop.

  void PostTo(const Strand& strand, std::function<void()> function) KV_EXCLUDES(mutex_);
  void Forget(uint64_t id) KV_EXCLUDES(mutex_);

 private:
  ErrorCode TryListen(const Tcp::endpoint& endpoint);
  void Accept();
  void OnAccept(const ErrorCode& error, Socket socket) KV_EXCLUDES(mutex_);
  bool Admit(Socket socket) KV_EXCLUDES(mutex_);
  std::vector<std::shared_ptr<TcpConnection>> Connections() const KV_EXCLUDES(mutex_);

  const std::shared_ptr<HttpService> service_;
  asio::io_context io_;
  const Strand accept_strand_ = asio::make_strand(io_);
  asio::basic_socket_acceptor<Tcp, Strand> acceptor_{accept_strand_};  // On accept_strand_.
  Timer accept_timer_{accept_strand_};
  Tcp::endpoint endpoint_;
  std::optional<asio::executor_work_guard<asio::io_context::executor_type>> work_;
  std::vector<std::thread> workers_;

  mutable Mutex mutex_;
  CondVar changed_;
  std::unordered_map<uint64_t, std::weak_ptr<TcpConnection>> open_ KV_GUARDED_BY(mutex_);
  uint64_t accepted_ KV_GUARDED_BY(mutex_) = 0;  // Also the id of the newest connection.
  uint64_t refused_ KV_GUARDED_BY(mutex_) = 0;
  bool accept_paused_ KV_GUARDED_BY(mutex_) = false;
  bool draining_ KV_GUARDED_BY(mutex_) = false;
  bool stopped_ KV_GUARDED_BY(mutex_) = false;  // No worker runs any more.
};

// Moves the bytes of one HttpConnection. All methods except Post run on its strand.
class HttpServer::Core::TcpConnection final : public HttpConnection {
 public:
  TcpConnection(uint64_t id, Socket socket, std::shared_ptr<Core> core, std::string peer)
      : HttpConnection(core->service_, std::move(peer)),
        core_(std::move(core)),
        id_(id),
        socket_(std::move(socket)),
        timer_(socket_.get_executor()) {}

  ~TcpConnection() override {
    if (!socket_closed_) core_->Forget(id_);
  }

  void Begin(bool refused) {
    Call([refused](TcpConnection* self) {
      const Options& options = self->core_->options();
      if (const std::optional<TlsContext> tls = options.tls.get()) {
        const TimeUs limit_us = refused ? kLingerUs : options.header_timeout.count() * 1000;
        self->tls_ = std::make_unique<TlsFilter>(*tls, self->Now() + limit_us);
      }
      if (refused) return self->OnOpenRefused();
      self->OnOpen();
    });
  }
  void BeginDrain() {
    Call([](TcpConnection* self) { self->Drain(); });
  }
  void BeginStop() {
    Call([](TcpConnection* self) { self->Stop(); });
  }

  void Post(std::function<void()> function) override {
    core_->PostTo(strand_, std::move(function));
  }

 private:
  std::shared_ptr<TcpConnection> Self() {
    return std::static_pointer_cast<TcpConnection>(shared_from_this());
  }

  template <typename Function>
  void Call(Function function) {
    Post([self = Self(), function] {
      function(self.get());
      self->Pump();
    });
  }

  TimeUs Now() const override { return SteadyClock().Now(); }

  bool ClientHasClosed() override {
    pollfd watched = {socket_.native_handle(), POLLRDHUP, 0};
    return ::poll(&watched, 1, 0) > 0;
  }

  // Starts the write, the shutdown, the read and the timer that the connection now wants.
  void Pump() override {
    if (socket_closed_) return;
    if (closed()) {
      CloseSocket();
      return;
    }
    if (!writing_ && (tls_ != nullptr || has_output())) {
      buffer_ = tls_ == nullptr ? TakeOutput() : NextCipherText();
      written_ = 0;
      if (tls_ == nullptr && is_handling()) WriteAtOnce();
      if (!buffer_.empty()) WriteSome();
    }
    if (!writing_ && wants_shutdown() && !shut_) {
      shut_ = true;
      ErrorCode ignored;  // The client may have disconnected already.
      socket_.shutdown(Tcp::socket::shutdown_send, ignored);
    }
    if (!reading_ && wants_read()) ReadSome();
    ArmTimer();
  }

  // TLS also has output of its own, such as its half of the handshake.
  std::string NextCipherText() {
    if (tls_->wants_plain() && has_output()) tls_->Queue(TakeOutput());
    plain_in_buffer_ = tls_->EncryptPiece();
    if (wants_shutdown()) tls_->Shutdown();
    if (tls_->failed()) Call([](TcpConnection* self) { self->OnBroken(); });
    return tls_->TakeOutput();
  }

  void OnCipherText(std::string_view bytes) {
    if (tls_->IsPlainText(bytes)) {
      tls_.reset();
      return OnPlainText();
    }
    const std::string plain = tls_->Decrypt(bytes);
    if (tls_->failed()) return OnBroken();
    if (!plain.empty()) OnBytes(plain);
    if (tls_->ended()) OnReadEnd();
  }

  void CloseSocket() {
    if (tls_ != nullptr && !writing_) {  // The last alert is not worth a wait.
      tls_->Shutdown();
      const std::string alert = tls_->TakeOutput();
      ::send(socket_.native_handle(), alert.data(), alert.size(), MSG_DONTWAIT | MSG_NOSIGNAL);
    }
    socket_closed_ = true;
    ErrorCode ignored;  // The descriptor is closed in any case.
    socket_.close(ignored);
    timer_.cancel();
    core_->Forget(id_);
  }

  void ReadSome() {
    reading_ = true;
    socket_.async_read_some(asio::buffer(read_), [self = Self()](ErrorCode error, size_t count) {
      self->reading_ = false;
      if (self->socket_closed_) return;
      if (error) {
        self->OnReadEnd();
      } else if (self->tls_ != nullptr && !self->shut_) {
        self->OnCipherText({self->read_.data(), count});
      } else {
        self->OnBytes({self->read_.data(), count});
      }
      self->Pump();
    });
  }

  // The socket nearly always has room for a stream's next token, which then needs no completion handler.
  // Errors are left to WriteSome.
  void WriteAtOnce() {
    const ssize_t count = ::send(socket_.native_handle(), buffer_.data(), buffer_.size(),
                                 MSG_DONTWAIT | MSG_NOSIGNAL);
    if (count <= 0) return;
    written_ = static_cast<size_t>(count);
    if (written_ == buffer_.size()) std::string().swap(buffer_);
    OnWritten(written_);
  }

  void WriteSome() {
    writing_ = true;
    socket_.async_write_some(
        asio::buffer(buffer_.data() + written_, buffer_.size() - written_),
        [self = Self()](ErrorCode error, size_t count) { self->OnWrite(error, count); });
  }

  void OnWrite(const ErrorCode& error, size_t count) {
    writing_ = false;
    if (socket_closed_) return;
    if (error) {
      OnBroken();
    } else {
      written_ += count;
      if (written_ < buffer_.size()) {
        WriteSome();  // Before OnWritten, which may call Pump.
      } else {
        std::string().swap(buffer_);  // An idle connection must not keep a large reply's memory.
      }
      // Encrypted bytes do not map to those of the reply, so a piece counts only when it is whole.
      if (tls_ != nullptr) count = writing_ ? 0 : plain_in_buffer_;
      if (count > 0) OnWritten(count);
    }
    Pump();
  }

  TimeUs handshake_deadline() const {
    return tls_ == nullptr ? kNever : tls_->handshake_deadline();
  }

  // Waits for the earliest deadline. If the deadline moves further away, the timer is not changed:
  // it fires, finds nothing to do and is set again. That is cheaper than setting it for every
  // token.
  void ArmTimer() {
    const TimeUs next = std::min(deadline(), handshake_deadline());
    if (next >= armed_for_) return;
    armed_for_ = next;
    timer_.expires_at(std::chrono::steady_clock::time_point(std::chrono::microseconds(next)));
    timer_.async_wait([self = Self()](ErrorCode error) {
      if (error || self->socket_closed_) return;
      self->armed_for_ = kNever;
      if (self->Now() >= self->handshake_deadline()) {
        self->OnBroken();
      } else {
        self->OnTime();
      }
      self->Pump();
    });
  }

  const std::shared_ptr<Core> core_;
  const uint64_t id_;
  Socket socket_;
  const Strand strand_ = socket_.get_executor();
  Timer timer_;
  TimeUs armed_for_ = kNever;
  std::array<char, kReadBytes> read_;
  std::string buffer_;  // Being written.
  size_t written_ = 0;  // Bytes of buffer_ that have been sent.
  bool reading_ = false;
  bool writing_ = false;
  bool shut_ = false;
  bool socket_closed_ = false;
  std::unique_ptr<TlsFilter> tls_;  // Null without TLS.
  size_t plain_in_buffer_ = 0;      // With TLS, the bytes of the reply that buffer_ carries.
};

// --- listening ---

Status HttpServer::Core::Listen() {
  const Options& options = service_->options;
  ErrorCode error;
  Tcp::resolver resolver(io_);
  const auto found =
      resolver.resolve(options.host, fmt::format("{}", options.port),
                       Tcp::resolver::passive | Tcp::resolver::numeric_service, error);
  if (error || found.empty()) {
    return InvalidArgument("cannot listen on {}: {}; give an address of this machine", options.host,
                           error ? error.message() : "no such host");
  }
  // IPv4 comes first: "localhost" may have both kinds, and clients look for a server at 127.0.0.1.
  std::vector<Tcp::endpoint> endpoints(found.begin(), found.end());
  std::stable_partition(endpoints.begin(), endpoints.end(),
                        [](const Tcp::endpoint& each) { return each.address().is_v4(); });
  Tcp::endpoint tried;
  for (const Tcp::endpoint& endpoint : endpoints) {
    tried = endpoint;
    error = TryListen(endpoint);
    // If the port is taken, clients of this name would reach the other program.
    if (!error || error == asio::error::address_in_use) break;
  }
  if (error) {
    return MakeStatus(StatusCode::kUnavailable,
                      "cannot listen on {}: {}; choose another address or port", ToText(tried),
                      error.message());
  }
  if (!options.has_keys) {
    service_->origins.GuardHost({options.host, asio::ip::host_name(error)},
                                Unmapped(endpoint_.address()).is_loopback());
  }
  return OkStatus();
}

ErrorCode HttpServer::Core::TryListen(const Tcp::endpoint& endpoint) {
  ErrorCode error;
  acceptor_.open(endpoint.protocol(), error);
  if (error == asio::error::address_family_not_supported && endpoint.address().is_v6() &&
      endpoint.address().is_unspecified()) {
    return TryListen({Tcp::v4(), endpoint.port()});  // "::" on a kernel without IPv6.
  }
  if (!error) acceptor_.set_option(asio::socket_base::reuse_address(true), error);
  if (!error && endpoint.address().is_v6()) {
    acceptor_.set_option(asio::ip::v6_only(false), error);
  }
  if (!error) acceptor_.bind(endpoint, error);
  if (!error) acceptor_.listen(asio::socket_base::max_listen_connections, error);
  if (!error) endpoint_ = acceptor_.local_endpoint(error);
  ErrorCode ignored;
  if (error) acceptor_.close(ignored);
  return error;
}

void HttpServer::Core::Start() {
  KV_CHECK(workers_.empty());
  work_.emplace(io_.get_executor());
  PostTo(accept_strand_, [self = shared_from_this()] { self->Accept(); });
  for (int i = 0; i < service_->options.threads; ++i) {
    workers_.emplace_back([this] { io_.run(); });
  }
}

void HttpServer::Core::Accept() {
  if (!acceptor_.is_open()) return;
  acceptor_.async_accept(asio::make_strand(io_),
                         asio::bind_executor(accept_strand_, [self = shared_from_this()](
                                                                 ErrorCode error, Socket socket) {
                           self->OnAccept(error, std::move(socket));
                         }));
}

void HttpServer::Core::OnAccept(const ErrorCode& error, Socket socket) {
  if (!acceptor_.is_open()) return;
  if (!error) {
    if (Admit(std::move(socket))) Accept();
    return;
  }
  // Without free descriptors accept fails at once, again and again. Wait until some are closed.
  accept_timer_.expires_after(kAcceptPause);
  accept_timer_.async_wait([self = shared_from_this()](ErrorCode aborted) {
    if (!aborted) self->Accept();
  });
}

// False if no further connection may be accepted for now; Forget accepts the next one then.
bool HttpServer::Core::Admit(Socket socket) {
  ErrorCode ignored;  // If the client has disconnected already, reading will tell.
  socket.set_option(Tcp::no_delay(true), ignored);
  const Tcp::endpoint peer = socket.remote_endpoint(ignored);
  std::shared_ptr<TcpConnection> connection;
  bool refused = false, pause = false;
  {
    MutexLock lock(mutex_);
    if (draining_) return false;
    const uint64_t id = ++accepted_;
    refused = open_.size() >= service_->options.max_connections;
    if (refused) ++refused_;
    connection =
        std::make_shared<TcpConnection>(id, std::move(socket), shared_from_this(), ToText(peer));
    open_.emplace(id, connection);
    pause = accept_paused_ = open_.size() >= service_->options.max_connections + kMaxRefusing;
  }
  connection->Begin(refused);
  return !pause;
}

void HttpServer::Core::Forget(uint64_t id) {
  bool resume = false;
  {
    MutexLock lock(mutex_);
    open_.erase(id);
    resume = std::exchange(accept_paused_, false);
    changed_.NotifyAll();
  }
  if (resume) PostTo(accept_strand_, [self = shared_from_this()] { self->Accept(); });
}

// --- the end ---

void HttpServer::Core::PostTo(const Strand& strand, std::function<void()> function) {
  // The lock orders this against Stop. A function queued after the last worker has ended would stay
  // in the io_context and keep it alive through the connection that the function holds.
  MutexLock lock(mutex_);
  if (!stopped_) asio::post(strand, std::move(function));
}

std::vector<std::shared_ptr<HttpServer::Core::TcpConnection>> HttpServer::Core::Connections()
    const {
  std::vector<std::shared_ptr<TcpConnection>> connections;
  MutexLock lock(mutex_);
  for (const auto& [id, weak] : open_) {
    if (auto connection = weak.lock()) connections.push_back(std::move(connection));
  }
  return connections;
}

void HttpServer::Core::BeginDrain() {
  {
    MutexLock lock(mutex_);
    if (std::exchange(draining_, true)) return;
  }
  PostTo(accept_strand_, [self = shared_from_this()] {
    ErrorCode ignored;
    self->acceptor_.close(ignored);
    self->accept_timer_.cancel();
  });
  for (const auto& connection : Connections()) connection->BeginDrain();
}

bool HttpServer::Core::WaitDrained(std::chrono::milliseconds timeout) {
  const auto deadline = std::chrono::steady_clock::now() + timeout;
  MutexLock lock(mutex_);
  while (!open_.empty()) {
    if (!changed_.WaitUntil(mutex_, deadline)) return open_.empty();
  }
  return true;
}

void HttpServer::Core::Stop() {
  BeginDrain();
  for (const auto& connection : Connections()) connection->BeginStop();
  work_.reset();
  // Once all sockets are closed, the workers have nothing to wait for and end.
  for (std::thread& worker : workers_) worker.join();
  workers_.clear();
  io_.restart();
  io_.run();  // Runs functions that were posted since, or all of them if Start was never called.
  {
    MutexLock lock(mutex_);
    stopped_ = true;
  }
  io_.restart();
  io_.run();
}

HttpServerCounters HttpServer::Core::counters() const {
  HttpServerCounters counters;
  counters.requests = service_->requests;
  counters.requests_rejected = service_->requests_rejected;
  counters.request_timeouts = service_->request_timeouts;
  counters.hang_ups = service_->hang_ups;
  counters.too_slow = service_->too_slow;
  counters.memory_bytes = service_->memory.used_bytes();
  counters.memory_refusals = service_->memory_refusals;
  if (const auto tls = options().tls.get()) counters.certificate_expires_at = tls->expires_at();
  MutexLock lock(mutex_);
  counters.connections_accepted = accepted_;
  counters.connections_refused = refused_;
  counters.connections_open = open_.size();
  return counters;
}

// --- HttpServer ---

StatusOr<std::unique_ptr<HttpServer>> HttpServer::Create(Options options,
                                                         std::vector<HttpRoute> routes) {
  // The resolver would take it for all addresses of the machine.
  if (options.host.empty()) {
    return InvalidArgument("the address to listen on is empty; :: and 0.0.0.0 mean all");
  }
  if (options.threads < 1) {
    return InvalidArgument("{} HTTP threads: want at least 1", options.threads);
  }
  if (options.max_header_bytes < kMinHeaderBytes || options.max_connections < 1) {
    return InvalidArgument("{} header bytes, {} connections: want at least {} and 1",
                           options.max_header_bytes, options.max_connections, kMinHeaderBytes);
  }
  KV_ASSIGN_OR_RETURN(std::shared_ptr<HttpService> service,
                      HttpService::Create(std::move(options), std::move(routes)));
  std::random_device random;
  service->request_id_seed = uint64_t{random()} << 32 | random();
  auto core = std::make_shared<Core>(std::move(service));
  KV_RETURN_IF_ERROR(core->Listen());
  return std::unique_ptr<HttpServer>(new HttpServer(std::move(core)));
}

HttpServer::HttpServer(std::shared_ptr<Core> core) : core_(std::move(core)) {}
HttpServer::~HttpServer() {
  Stop();
  // An exchange may keep the core alive on a thread that a handler owns, which cannot join itself.
  core_->DropRoutes();
}

uint16_t HttpServer::port() const { return core_->endpoint().port(); }
std::string HttpServer::address() const { return ToText(core_->endpoint()); }
const HttpServer::Options& HttpServer::options() const { return core_->options(); }
void HttpServer::Start() { core_->Start(); }
void HttpServer::BeginDrain() { core_->BeginDrain(); }
bool HttpServer::WaitDrained(std::chrono::milliseconds timeout) {
  return core_->WaitDrained(timeout);
}
void HttpServer::Stop() { core_->Stop(); }
void HttpServer::GrowMemoryTo(size_t bytes) { core_->memory().GrowTo(bytes); }
HttpServerCounters HttpServer::counters() const { return core_->counters(); }
boost::asio::io_context& HttpServer::loop() { return core_->loop(); }

}  // namespace kvasir
