#include "io/socket_address.h"

#include <netdb.h>

#include <algorithm>
#include <cstring>
#include <string>

namespace kvasir {
namespace {

// One end of a socket, in digits. `ask` is getsockname or getpeername.
ServerAddress EndOfSocket(int socket, int (*ask)(int, sockaddr*, socklen_t*)) {
  SocketAddress end = {.bytes = sizeof(sockaddr_storage)};
  char host[NI_MAXHOST] = "", port[NI_MAXSERV] = "";
  constexpr int kInDigits = NI_NUMERICHOST | NI_NUMERICSERV;
  if (ask(socket, end.any(), &end.bytes) == 0)
    getnameinfo(end.any(), end.bytes, host, sizeof(host), port, sizeof(port), kInDigits);
  return {host, static_cast<uint16_t>(std::atoi(port))};
}

}  // namespace

StatusOr<std::vector<SocketAddress>> ResolveHost(const ServerAddress& address) {
  addrinfo wanted = {};
  wanted.ai_socktype = SOCK_STREAM;
  wanted.ai_flags = AI_NUMERICSERV;
  addrinfo* list = nullptr;
  const int error =
      getaddrinfo(address.host.c_str(), std::to_string(address.port).c_str(), &wanted, &list);
  if (error != 0) return MakeStatus(StatusCode::kUnavailable, gai_strerror(error));
  std::vector<SocketAddress> found;
  for (const addrinfo* each = list; each != nullptr; each = each->ai_next) {
    SocketAddress& next = found.emplace_back();
    std::memcpy(&next.storage, each->ai_addr, each->ai_addrlen);
    next.bytes = each->ai_addrlen;
  }
  freeaddrinfo(list);
  return found;
}

// Listens on the host's first IPv4 address, or else its first address: "localhost" has both kinds.
StatusOr<Listener> Listener::Open(const ServerAddress& address) {
  StatusOr<std::vector<SocketAddress>> found = ResolveHost(address);
  if (!found.ok()) {
    return InvalidArgument("{}: {}; check the host name", address.host, MessageOf(found.status()));
  }
  std::stable_partition(found->begin(), found->end(), [](const SocketAddress& each) {
    return each.storage.ss_family == AF_INET;
  });
  const SocketAddress& own = found->front();
  auto listener = std::make_unique<Descriptor>(
      socket(own.storage.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  // "::" stands for all addresses, also those of IPv4, and also if the kernel has no others.
  if (listener->get() < 0 && errno == EAFNOSUPPORT && address.host == "::") {
    return Open({"0.0.0.0", address.port});
  }
  const int on = 1, off = 0;
  if (own.storage.ss_family == AF_INET6) {
    setsockopt(listener->get(), IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof(off));
  }
  // Without SO_REUSEADDR, a node that was stopped cannot use its port again for a minute.
  if (listener->get() < 0 ||
      setsockopt(listener->get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)) != 0 ||
      bind(listener->get(), own.any(), own.bytes) != 0 || listen(listener->get(), SOMAXCONN) != 0) {
    return InvalidArgument("{}: {}", address.Text(), std::strerror(errno));
  }
  const auto [host, port] = EndOfSocket(listener->get(), getsockname);
  return Listener{std::move(listener), port, host.starts_with("127.") || host == "::1"};
}

// A client on this machine has no delay that a large send buffer would have to bridge. With a small
// one, the bytes are still in the processor's cache when the client reads them.
int Listener::Accept() const {
  constexpr int kLocalSendBytes = 200'000;  // Linux doubles it.
  const int socket = accept4(descriptor->get(), nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
  if (socket >= 0 && EndOfSocket(socket, getsockname).host == EndOfSocket(socket, getpeername).host)
    setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &kLocalSendBytes, sizeof(kLocalSendBytes));
  return socket;
}

}  // namespace kvasir
