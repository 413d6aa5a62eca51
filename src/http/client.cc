#include "http/client.h"

#include <fmt/format.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <memory>
#include <utility>
#include <vector>

#include "base/check.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr size_t kClientReadBytes = 64 << 10;

}  // namespace

std::string RequestBytes(const HttpClientRequest& request, std::string_view host, uint16_t port) {
  std::string out =
      fmt::format("{} {} HTTP/1.1\r\nHost: {}{}\r\n", request.method, request.target,
                  Bracketed(host), port == 80 ? std::string() : fmt::format(":{}", port));
  for (const auto& [name, value] : request.headers) {
    KV_CHECK(IsHttpToken(name));
    KV_CHECK(value.find_first_of(std::string_view("\r\n\0", 3)) == std::string::npos);
    out += fmt::format("{}: {}\r\n", name, value);
  }
  const bool has_body = !request.body.empty() || request.method == "POST" ||
                        request.method == "PUT" || request.method == "PATCH";
  if (has_body) out += fmt::format("Content-Length: {}\r\n", request.body.size());
  return out + "\r\n" + request.body;
}

HttpClient::HttpClient(std::string host, uint16_t port, Options options)
    : host_(std::move(host)),
      port_(port),
      options_(options),
      cancel_fd_(eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {
  KV_CHECK_GE(cancel_fd_, 0);
}

HttpClient::~HttpClient() {
  Close();
  close(cancel_fd_);
}

Status HttpClient::Trouble(std::string_view what, int error) const {
  return MakeStatus(StatusCode::kUnavailable,
                    fmt::format("{} port {}: {}: {}", host_, port_, what, std::strerror(error)));
}

Status HttpClient::Connect() {
  if (fd_ >= 0) {
    if (StillOpen()) return OkStatus();
    Close();
  }
  const StatusOr<std::vector<SocketAddress>> found = ResolveHost({host_, port_});
  if (!found.ok()) return WithPrefix(found.status(), fmt::format("{} port {}", host_, port_));
  Status status = OkStatus();
  for (const SocketAddress& address : *found) {
    status = ConnectTo(address);
    if (status.ok()) return status;
    Close();
    if (status.code() == StatusCode::kCancelled) break;
  }
  return status;
}

Status HttpClient::ConnectTo(const SocketAddress& address) {
  fd_ = socket(address.storage.ss_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  if (fd_ < 0) return Trouble("no socket", errno);
  const int one = 1;
  setsockopt(fd_, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
  if (connect(fd_, address.any(), address.bytes) == 0) return OkStatus();
  if (errno != EINPROGRESS) return Trouble("cannot connect", errno);
  KV_RETURN_IF_ERROR(Wait(POLLOUT, options_.connect_timeout, "connecting"));
  int error = 0;
  socklen_t size = sizeof(error);
  if (getsockopt(fd_, SOL_SOCKET, SO_ERROR, &error, &size) != 0) error = errno;
  return error == 0 ? OkStatus() : Trouble("cannot connect", error);
}

// An idle connection with something to read has been closed by the server, or is out of step.
bool HttpClient::StillOpen() const {
  char byte;
  return recv(fd_, &byte, 1, MSG_PEEK | MSG_DONTWAIT) < 0 &&
         (errno == EAGAIN || errno == EWOULDBLOCK);
}

Status HttpClient::Wait(short events, std::chrono::milliseconds timeout, std::string_view what) {
  struct pollfd waits[] = {{fd_, events, 0}, {cancel_fd_, POLLIN, 0}};
  int ready = 0;
  do {
    ready = poll(waits, 2, static_cast<int>(timeout.count()));
  } while (ready < 0 && errno == EINTR);
  if (ready < 0) return Trouble("poll", errno);
  if (ready == 0) {
    return MakeStatus(StatusCode::kDeadlineExceeded,
                      fmt::format("{} port {}: no progress for {} ms while {}", host_, port_,
                                  timeout.count(), what));
  }
  if (waits[1].revents != 0) {
    uint64_t count = 0;
    if (read(cancel_fd_, &count, sizeof(count)) < 0) return Trouble("eventfd", errno);
    return MakeStatus(StatusCode::kCancelled, fmt::format("{} port {}: cancelled", host_, port_));
  }
  return OkStatus();
}

Status HttpClient::SendAll(std::string_view bytes) {
  while (!bytes.empty()) {
    const ssize_t sent = send(fd_, bytes.data(), bytes.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent > 0) {
      bytes.remove_prefix(static_cast<size_t>(sent));
    } else if (errno == EAGAIN || errno == EWOULDBLOCK) {
      KV_RETURN_IF_ERROR(Wait(POLLOUT, options_.idle_timeout, "sending"));
    } else if (errno != EINTR) {
      return Trouble("cannot send", errno);
    }
  }
  return OkStatus();
}

StatusOr<size_t> HttpClient::Receive(char* bytes, size_t size) {
  while (true) {
    const ssize_t got = recv(fd_, bytes, size, MSG_DONTWAIT);
    if (got >= 0) return static_cast<size_t>(got);
    if (errno == EINTR) continue;
    if (errno != EAGAIN && errno != EWOULDBLOCK) return Trouble("cannot receive", errno);
    KV_RETURN_IF_ERROR(Wait(POLLIN, options_.idle_timeout, "waiting for the response"));
  }
}

StatusOr<HttpResponse> HttpClient::Send(const HttpClientRequest& request) {
  return Stream(request, nullptr);
}

StatusOr<HttpResponse> HttpClient::Stream(const HttpClientRequest& request,
                                          const HttpResponseParser::Sink& on_body) {
  for (bool kept = connected();; kept = false) {
    KV_RETURN_IF_ERROR(Connect());
    bool answered = false;
    auto response = Exchange(request, on_body, &answered);
    if (response.ok()) return response;
    Close();
    if (!kept || answered || response.status().code() != StatusCode::kUnavailable) return response;
  }
}

StatusOr<HttpResponse> HttpClient::Exchange(const HttpClientRequest& request,
                                            const HttpResponseParser::Sink& on_body,
                                            bool* answered) {
  HttpResponseParser parser(request.method == "HEAD", on_body);
  // A server may refuse a body before it has read all of it, and close: its answer counts.
  const Status sent = SendAll(RequestBytes(request, host_, port_));
  if (!sent.ok() && sent.code() != StatusCode::kUnavailable) return sent;
  std::string input;
  std::vector<char> buffer(kClientReadBytes);
  while (!parser.done()) {
    const auto got = Receive(buffer.data(), buffer.size());
    if (!got.ok()) return sent.ok() ? got.status() : sent;
    if (*got == 0) {
      const Status end = parser.FeedEnd();
      if (!end.ok()) {
        return MakeStatus(StatusCode::kUnavailable,
                          fmt::format("{} port {}: {}", host_, port_, MessageOf(end)));
      }
      break;
    }
    *answered = true;
    input.append(buffer.data(), *got);
    KV_ASSIGN_OR_RETURN(const size_t used, parser.Feed(input));
    input.erase(0, used);
  }
  if (!sent.ok() || !parser.keep_alive() || !input.empty()) Close();
  return std::move(parser.response());
}

void HttpClient::Cancel() {
  const uint64_t one = 1;
  // Fails only if Cancel has already been called 2^64 - 1 times.
  [[maybe_unused]] const ssize_t written = write(cancel_fd_, &one, sizeof(one));
}

void HttpClient::Close() {
  if (fd_ >= 0) close(fd_);
  fd_ = -1;
}

}  // namespace kvasir
