// Turns the name of a host into addresses that sockets accept, and listens at one.
// Thread: any.
#ifndef KVASIR_IO_SOCKET_ADDRESS_H_
#define KVASIR_IO_SOCKET_ADDRESS_H_

#include <sys/socket.h>

#include <vector>

#include "base/status.h"
#include "io/descriptor.h"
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

// A TCP port whose sockets do not block.
struct Listener {
  static StatusOr<Listener> Open(const ServerAddress& address);  // Port 0: any free one.
  int Accept() const;                                            // A socket, or -1 with errno.

  std::unique_ptr<Descriptor> descriptor;
  uint16_t port = 0;
  bool is_loopback = false;  // Only this machine can connect.
};

}  // namespace kvasir

#endif  // KVASIR_IO_SOCKET_ADDRESS_H_
