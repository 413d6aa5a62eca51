#include "io/socket_address.h"

#include <netdb.h>

#include <cstring>
#include <string>

namespace kvasir {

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

}  // namespace kvasir
