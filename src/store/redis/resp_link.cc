#include "store/redis/resp_link.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509_vfy.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <climits>
#include <cstring>
#include <optional>
#include <utility>

namespace kvasir {
namespace {

constexpr int kKeepAliveSeconds = 60;
constexpr size_t kPiecesAtOnce = 32;
// Texts are joined up to this length. A joined text is freed only when all of it is sent.
constexpr size_t kJoinedTextBytes = size_t{64} << 10;

Status LinkClosed() { return Internal("it closed the connection"); }

}  // namespace

RespLink::RespLink(int socket) : socket_(socket) {
  const int on = 1;
  setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
  // Firewalls forget connections on which nothing happens for some minutes, and a peer may vanish.
  setsockopt(socket, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(on));
  setsockopt(socket, IPPROTO_TCP, TCP_KEEPIDLE, &kKeepAliveSeconds, sizeof(kKeepAliveSeconds));
}

void RespLink::UseRdma(std::unique_ptr<RdmaStream> stream) {
  rdma_ = std::move(stream);
  reader_.AllowValuesBeside();
}

std::string_view RespLink::transport() const {
  if (rdma_ != nullptr) return "rdma";
  return tls_ != nullptr ? "tls" : "tcp";
}

void RespLink::Put(std::string_view text) {
  if (text.empty()) return;
  if (output_.empty() || !output_.back().value.empty() ||
      output_.back().text.size() >= kJoinedTextBytes) {
    output_.emplace_back();
  }
  output_.back().text += text;
  output_bytes_ += text.size();
}

void RespLink::PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner) {
  if (rdma_ != nullptr) {
    Put(fmt::format("@{}\r\n", value.size()));
    rdma_->Send(value, std::move(owner));
    return;
  }
  Put(fmt::format("${}\r\n", value.size()));
  output_.push_back({"", value, std::move(owner)});
  output_bytes_ += value.size();
  Put("\r\n");
}

size_t RespLink::unsent_bytes() const {
  return output_bytes_ + (rdma_ == nullptr ? 0 : rdma_->unsent_bytes());
}

void RespLink::DropUnsent() {
  output_.clear();
  output_bytes_ = 0;
}

StatusOr<size_t> RespLink::Flush() {
  const size_t before = unsent_bytes();
  awaits_room_ = false;
  while (!output_.empty()) {
    KV_ASSIGN_OR_RETURN(const size_t sent, WriteSome());
    if (sent == 0) break;
    output_bytes_ -= sent;
    front_sent_ += sent;
    while (!output_.empty() && front_sent_ >= output_.front().bytes().size()) {
      front_sent_ -= output_.front().bytes().size();
      output_.pop_front();
    }
  }
  if (rdma_ != nullptr) KV_RETURN_IF_ERROR(rdma_->Work());
  return before - unsent_bytes();
}

// Returns 0 if the socket has no room now.
StatusOr<size_t> RespLink::WriteSome() {
  std::array<iovec, kPiecesAtOnce> pieces{};
  const size_t count = std::min(output_.size(), tls_ == nullptr ? pieces.size() : 1);
  for (size_t i = 0; i < count; ++i) {
    const std::span<const std::byte> rest = output_[i].bytes().subspan(i == 0 ? front_sent_ : 0);
    pieces[i] = {const_cast<std::byte*>(rest.data()), rest.size()};
  }
  if (tls_ != nullptr) {
    ERR_clear_error();
    const size_t bytes = std::min<size_t>(pieces[0].iov_len, INT_MAX);
    return TlsResult(SSL_write(tls_.get(), pieces[0].iov_base, static_cast<int>(bytes)));
  }
  const ssize_t sent = writev(socket(), pieces.data(), static_cast<int>(count));
  if (sent >= 0) return static_cast<size_t>(sent);
  awaits_room_ = true;
  if (errno == EAGAIN || errno == EINTR) return 0;
  return Internal("{}", std::strerror(errno));
}

StatusOr<size_t> RespLink::Receive() {
  if (reader_.awaits_beside()) return ReceiveBeside();
  const std::array<iovec, 2> space = reader_.Space();
  size_t received = 0;
  if (tls_ != nullptr) {
    ERR_clear_error();
    const size_t bytes = std::min<size_t>(space[0].iov_len, INT_MAX);
    KV_ASSIGN_OR_RETURN(
        received, TlsResult(SSL_read(tls_.get(), space[0].iov_base, static_cast<int>(bytes))));
  } else {
    const ssize_t count = readv(socket(), space.data(), static_cast<int>(space.size()));
    if (count == 0) return LinkClosed();
    if (count < 0 && errno != EAGAIN && errno != EINTR) return Internal("{}", std::strerror(errno));
    received = static_cast<size_t>(std::max<ssize_t>(count, 0));
  }
  reader_.Received(received);
  return received;
}

StatusOr<size_t> RespLink::ReceiveBeside() {
  KV_RETURN_IF_ERROR(rdma_->Work());
  const iovec space = reader_.Space()[0];
  const size_t received = rdma_->Receive(space.iov_base, space.iov_len);
  reader_.Received(received);
  // The socket is not read meanwhile, but only it tells that the peer is gone.
  pollfd hung_up = {socket(), POLLRDHUP, 0};
  if (received == 0 && poll(&hung_up, 1, 0) > 0) return LinkClosed();
  return received;
}

StatusOr<size_t> RespLink::TlsResult(int result) {
  if (result > 0) return static_cast<size_t>(result);
  const int error = SSL_get_error(tls_.get(), result);
  awaits_room_ |= error == SSL_ERROR_WANT_WRITE;
  if (error == SSL_ERROR_WANT_WRITE || error == SSL_ERROR_WANT_READ) return 0;
  const auto verified = SSL_get_verify_result(tls_.get());
  if (verified != X509_V_OK) {
    return MakeStatus(StatusCode::kUnauthenticated, "its certificate is not accepted: {}",
                      X509_verify_cert_error_string(verified));
  }
  const char* reason = ERR_reason_error_string(ERR_peek_error());
  return reason == nullptr ? LinkClosed() : Internal("TLS: {}", reason);
}

bool RespLink::AddEvents(bool reading, std::vector<pollfd>* events) {
  int wanted = awaits_room_ ? POLLOUT : 0;
  if (reading) wanted |= reader_.awaits_beside() ? POLLRDHUP : POLLIN;
  if (wanted != 0) events->push_back({socket(), static_cast<int16_t>(wanted), 0});
  if (rdma_ == nullptr) return true;
  const std::optional<int> descriptor = rdma_->PrepareToWait();
  if (descriptor.has_value()) events->push_back({*descriptor, POLLIN, 0});
  return descriptor.has_value();
}

}  // namespace kvasir
