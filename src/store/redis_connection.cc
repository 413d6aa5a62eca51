#include "store/redis_connection.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509_vfy.h>

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <cstring>
#include <thread>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr TimeUs kConnectLimit = 3'000'000;
constexpr TimeUs kSilenceLimit = 5'000'000;
constexpr int kKeepAliveSeconds = 60;
constexpr TimeUs kLookUpTick = 2'000;
// Reads in one call of Work, so that one busy server does not hold up the others.
constexpr int kReadsAtOnce = 64;
constexpr std::string_view kRedisLineEnd = "\r\n";

// The number of the database that a URL's path names; nullopt if the path is not a number.
std::optional<uint32_t> DatabaseOf(const Url& url) {
  if (url.path == "/") return 0;
  uint32_t number = 0;
  const char* end = url.path.data() + url.path.size();
  const auto [stop, error] = std::from_chars(url.path.data() + 1, end, number);
  return error == std::errc() && stop == end ? std::optional(number) : std::nullopt;
}

}  // namespace

StatusOr<Url> ParseRedisUrl(std::string_view text) {
  const std::string_view scheme = SchemeOf(text);
  if (scheme != "redis" && scheme != "rediss" && scheme != "redis-cluster" &&
      scheme != "rediss-cluster") {
    return InvalidArgument(
        "the address must begin with redis:// or redis-cluster://, with rediss:// or "
        "rediss-cluster:// for TLS, or with node:// for a storage node");
  }
  KV_ASSIGN_OR_RETURN(Url url, ParseServiceUrl(text, kRedisPort));
  url.tls = scheme.starts_with("rediss");
  if (IsRedisCluster(url) ? url.path != "/" : !DatabaseOf(url).has_value()) {
    return InvalidArgument("{}", IsRedisCluster(url)
                                     ? "a cluster has only one database; leave out the path"
                                     : "the path must be the number of a database, such as /0");
  }
  if (!IsRedisCluster(url) && url.servers.size() > 1) {
    return InvalidArgument(
        "{0}:// takes one server; write {0}:// before each, or use {0}-cluster://", scheme);
  }
  return url;
}

void RedisConnection::FreeTls::operator()(ssl_st* tls) const { SSL_free(tls); }

RedisConnection::Ended RedisConnection::WithoutReply(RedisCommand command) {
  Ended ended = {std::move(command), {}};
  ended.reply.type = RespReply::Type::kError;
  return ended;
}

RedisConnection::RedisConnection(const Url& url, const ServerAddress& address)
    : url_(url), address_(address) {}

RedisConnection::~RedisConnection() = default;

void RedisConnection::Send(RedisCommand command, bool urgent) {
  KV_CHECK(ready());
  (urgent ? urgent_ : later_).push_back(std::move(command));
  events_ |= POLLOUT;
}

pollfd RedisConnection::events() const {
  return {socket_.has_value() ? socket_->get() : -1, events_, 0};
}

TimeUs RedisConnection::wake_at(TimeUs now) const {
  if (more_to_read_) return now;
  if (state_ == State::kLookUp) return now + kLookUpTick;  // There is no event when it ends.
  return ready() && idle() ? kNever : limit_at_;
}

void RedisConnection::Work(TimeUs now, std::vector<Ended>* ended) {
  if (state_ == State::kPause) {
    if (now < limit_at_) return;
    StartLookUp(now);
  }
  if (state_ == State::kLookUp &&
      look_up_.wait_for(std::chrono::seconds(0)) == std::future_status::ready) {
    candidates_ = look_up_.get();
    state_ = State::kConnect;
  }
  Status status = OkStatus();
  if (state_ == State::kConnect) status = Connect(now);
  while (!later_.empty() && now >= later_.front().send_by) {
    ended->push_back(WithoutReply(std::move(later_.front())));
    later_.pop_front();
  }
  if (state_ == State::kGreet || state_ == State::kReady) {
    status = Write(now);
    if (status.ok()) status = Read(now, ended);
  }
  if (status.ok() && now >= limit_at_ && !(ready() && idle())) {
    status = Internal("it does not answer");
  }
  if (!status.ok()) Lose(status, now, ended);
}

// Looking up a name can take many seconds and cannot be interrupted, so a thread of its own does it,
// which may outlive this object.
void RedisConnection::StartLookUp(TimeUs now) {
  std::packaged_task<std::vector<SocketAddress>()> task(
      [address = address_] { return ResolveHost(address).value_or(std::vector<SocketAddress>()); });
  look_up_ = task.get_future();
  std::thread(std::move(task)).detach();
  state_ = State::kLookUp;
  limit_at_ = now + kConnectLimit;
}

// Starts to connect, or goes on: a second connect() on the same socket tells how the first one ended.
Status RedisConnection::Connect(TimeUs now) {
  std::string error = "the name is unknown";
  for (; !candidates_.empty(); candidates_.erase(candidates_.begin())) {
    const SocketAddress& to = candidates_.front();
    if (!socket_.has_value()) {
      socket_.emplace(
          socket(to.storage.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, IPPROTO_TCP));
      const int on = 1;
      setsockopt(socket_->get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
      // Firewalls forget connections on which nothing happens for some minutes.
      setsockopt(socket_->get(), SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(on));
      setsockopt(socket_->get(), IPPROTO_TCP, TCP_KEEPIDLE, &kKeepAliveSeconds,
                 sizeof(kKeepAliveSeconds));
      events_ = POLLOUT;
      limit_at_ = now + kConnectLimit;
    }
    if (connect(socket_->get(), to.any(), to.bytes) == 0 || errno == EISCONN) {
      Greet(now);
      return url_.tls ? StartTls() : OkStatus();
    }
    const bool waiting = errno == EINPROGRESS || errno == EALREADY || errno == EINTR;
    if (waiting && now < limit_at_) return OkStatus();
    error = waiting ? "it does not answer" : std::strerror(errno);
    socket_.reset();
  }
  return Internal("{}; check the address, and that the server is running", error);
}

void RedisConnection::Greet(TimeUs now) {
  std::vector<std::vector<std::string>> commands;
  if (!url_.password.empty()) {
    commands.push_back({"AUTH", url_.password});
    if (!url_.user.empty()) commands.back().insert(commands.back().begin() + 1, url_.user);
  }
  const uint32_t database = DatabaseOf(url_).value_or(0);
  if (database != 0) commands.push_back({"SELECT", std::to_string(database)});
  commands.push_back({"PING"});
  for (const std::vector<std::string>& command : commands) out_text_ += EncodeRespCommand(command);
  greetings_ = static_cast<int>(commands.size());
  state_ = State::kGreet;
  limit_at_ = now + kConnectLimit;
}

Status RedisConnection::StartTls() {
  SSL_CTX* context = SSL_CTX_new(TLS_client_method());
  if (context == nullptr || SSL_CTX_set_default_verify_paths(context) != 1) {
    SSL_CTX_free(context);
    return Internal("OpenSSL cannot read the system's certificates");
  }
  SSL_CTX_set_verify(context, SSL_VERIFY_PEER, nullptr);
  SSL_CTX_set_mode(context, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
  tls_.reset(SSL_new(context));
  SSL_CTX_free(context);  // tls_ keeps it alive.
  KV_CHECK(tls_ != nullptr);
  // The name that the certificate must have. Servers are told it too, unless it is an IP address.
  SSL_set1_host(tls_.get(), address_.host.c_str());
  const bool is_name = address_.host.find(':') == std::string::npos &&
                       !(address_.host.back() >= '0' && address_.host.back() <= '9');
  if (is_name) SSL_set_tlsext_host_name(tls_.get(), address_.host.c_str());
  SSL_set_fd(tls_.get(), socket_->get());
  SSL_set_connect_state(tls_.get());
  return OkStatus();
}

Status RedisConnection::Write(TimeUs now) {
  events_ = POLLIN;
  while (true) {
    const std::string_view end = out_value_.empty() ? std::string_view() : kRedisLineEnd;
    const std::array<std::span<const std::byte>, 3> parts = {
        std::as_bytes(std::span(out_text_)), out_value_, std::as_bytes(std::span(end))};
    std::array<iovec, 3> pieces;
    size_t count = 0, skip = out_sent_;
    for (const std::span<const std::byte> part : parts) {
      const std::span<const std::byte> rest = part.subspan(std::min(skip, part.size()));
      skip -= part.size() - rest.size();
      if (!rest.empty()) pieces[count++] = {const_cast<std::byte*>(rest.data()), rest.size()};
    }
    if (count == 0) {
      if (!ready() || !FillOutput(now)) return OkStatus();
      continue;
    }
    KV_ASSIGN_OR_RETURN(const size_t sent, WriteSome(std::span(pieces).first(count)));
    if (sent == 0) return OkStatus();
    out_sent_ += sent;
    if (!out_value_.empty()) limit_at_ = now + kSilenceLimit;
  }
}

// Takes the waiting commands up to the first one with a value.
bool RedisConnection::FillOutput(TimeUs now) {
  if (sent_.empty()) limit_at_ = now + kSilenceLimit;
  out_text_.clear();
  out_value_ = {};
  out_sent_ = 0;
  while (out_value_.empty() && !(urgent_.empty() && later_.empty())) {
    std::deque<RedisCommand>& from = urgent_.empty() ? later_ : urgent_;
    sent_.push_back(std::move(from.front()));
    from.pop_front();
    out_text_ += sent_.back().text;
    out_value_ = sent_.back().value;
  }
  return !out_text_.empty();
}

// Both return 0 if the socket has no room, or no bytes, now.
StatusOr<size_t> RedisConnection::WriteSome(std::span<const iovec> pieces) {
  if (tls_ != nullptr) {
    ERR_clear_error();
    const size_t bytes = std::min<size_t>(pieces[0].iov_len, INT_MAX);
    return TlsResult(SSL_write(tls_.get(), pieces[0].iov_base, static_cast<int>(bytes)));
  }
  const ssize_t sent = writev(socket_->get(), pieces.data(), static_cast<int>(pieces.size()));
  if (sent >= 0) return static_cast<size_t>(sent);
  events_ |= POLLOUT;
  if (errno == EAGAIN || errno == EINTR) return 0;
  return Internal("{}", std::strerror(errno));
}

StatusOr<size_t> RedisConnection::ReadSome(const std::array<iovec, 2>& space) {
  if (tls_ != nullptr) {
    ERR_clear_error();
    const size_t bytes = std::min<size_t>(space[0].iov_len, INT_MAX);
    return TlsResult(SSL_read(tls_.get(), space[0].iov_base, static_cast<int>(bytes)));
  }
  const ssize_t count = readv(socket_->get(), space.data(), static_cast<int>(space.size()));
  if (count > 0) return static_cast<size_t>(count);
  if (count == 0) return Internal("it closed the connection");
  if (errno == EAGAIN || errno == EINTR) return 0;
  return Internal("{}", std::strerror(errno));
}

StatusOr<size_t> RedisConnection::TlsResult(int result) {
  if (result > 0) return static_cast<size_t>(result);
  const int error = SSL_get_error(tls_.get(), result);
  if (error == SSL_ERROR_WANT_WRITE) events_ |= POLLOUT;
  if (error == SSL_ERROR_WANT_WRITE || error == SSL_ERROR_WANT_READ) return 0;
  const long verified = SSL_get_verify_result(tls_.get());
  if (verified != X509_V_OK) {
    return Internal("its certificate is not accepted: {}", X509_verify_cert_error_string(verified));
  }
  const char* reason = ERR_reason_error_string(ERR_peek_error());
  return Internal("{}", reason == nullptr ? "it closed the TLS connection" : reason);
}

Status RedisConnection::Read(TimeUs now, std::vector<Ended>* ended) {
  more_to_read_ = false;
  for (int i = 0; i < kReadsAtOnce; ++i) {
    KV_RETURN_IF_ERROR(TakeReplies(ended));
    KV_ASSIGN_OR_RETURN(const size_t bytes, ReadSome(reader_.Space()));
    if (bytes == 0) return OkStatus();
    reader_.Received(bytes);
    limit_at_ = now + kSilenceLimit;
  }
  more_to_read_ = true;
  return OkStatus();
}

Status RedisConnection::TakeReplies(std::vector<Ended>* ended) {
  while (greetings_ > 0 || !sent_.empty()) {
    const bool placed = greetings_ == 0 && sent_.front().place != nullptr;
    KV_ASSIGN_OR_RETURN(std::optional<RespReply> reply,
                        reader_.Next(placed ? *sent_.front().place : std::span<std::byte>()));
    if (!reply.has_value()) return OkStatus();
    if (greetings_ > 0) {
      if (reply->type == RespReply::Type::kError) {
        const bool login = reply->text.find("AUTH") != std::string::npos ||
                           reply->text.find("PASS") != std::string::npos;
        return InvalidArgument("it answers \"{}\"{}", reply->text,
                               login ? "; write user and password as in "
                                       "redis://USER:PASSWORD@HOST or redis://:PASSWORD@HOST"
                                     : "");
      }
      if (--greetings_ > 0) continue;
      state_ = State::kReady;
      problem_.clear();
      pause_.Reset();
      continue;
    }
    // The value of a command is freed with it, so a reply must not come before the value is sent.
    const size_t value_end = out_text_.size() + out_value_.size() + kRedisLineEnd.size();
    if (sent_.size() == 1 && !out_value_.empty() && out_sent_ < value_end) {
      return Internal("it answers before it was asked: {}", reply->text);
    }
    ended->push_back({std::move(sent_.front()), *std::move(reply)});
    sent_.pop_front();
  }
  return reader_.in_reply() ? Internal("it sends more replies than it should") : OkStatus();
}

void RedisConnection::Lose(const Status& reason, TimeUs now, std::vector<Ended>* ended) {
  // Servers close connections that were not used for a while. That is no problem.
  problem_ = ready() && idle() ? ""
                               : fmt::format("the Redis server {} cannot be used: {}",
                                             address_.Text(), MessageOf(reason));
  tls_.reset();
  socket_.reset();
  candidates_.clear();
  reader_ = RespReader();
  more_to_read_ = false;
  out_text_.clear();
  out_value_ = {};
  out_sent_ = 0;
  greetings_ = 0;
  for (std::deque<RedisCommand>* commands : {&sent_, &urgent_, &later_}) {
    for (RedisCommand& command : *commands) ended->push_back(WithoutReply(std::move(command)));
    commands->clear();
  }
  state_ = State::kPause;
  limit_at_ = now + pause_.Next();
}

}  // namespace kvasir
