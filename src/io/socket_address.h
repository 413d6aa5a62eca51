// Turns the name of a host into addresses that sockets accept.
// Thread: any.
#ifndef KVASIR_IO_SOCKET_ADDRESS_H_
#define KVASIR_IO_SOCKET_ADDRESS_H_

#include <sys/socket.h>

#include <vector>

#include "base/status.h"
#include "io/url.h"

namespace kvasir {

struct SocketAddress {
  sockaddr_storage storage{};
  socklen_t bytes = 0;

  sockaddr* any() { return reinterpret_cast<sockaddr*>(&storage); }
  const sockaddr* any() const { return reinterpret_cast<const sockaddr*>(&storage); }
};

// Returns at least one TCP address, in the order that the system prefers. May wait for seconds.
// An error is kUnavailable, and its message does not name the host.
StatusOr<std::vector<SocketAddress>> ResolveHost(const ServerAddress& address);

}  // namespace kvasir

#endif  // KVASIR_IO_SOCKET_ADDRESS_H_
