#include "server/flags/listen_access.h"

#include <arpa/inet.h>
#include <netinet/in.h>

#include <algorithm>
#include <vector>

#include "io/socket_address.h"

namespace kvasir {
namespace {

bool IsLoopbackAddress(const SocketAddress& address) {
  if (address.storage.ss_family == AF_INET6) {
    const in6_addr& ip = reinterpret_cast<const sockaddr_in6*>(address.any())->sin6_addr;
    constexpr int kFirstByteOfIpv4 = 12;
    return IN6_IS_ADDR_LOOPBACK(&ip) ||
           (IN6_IS_ADDR_V4MAPPED(&ip) && ip.s6_addr[kFirstByteOfIpv4] == IN_LOOPBACKNET);
  }
  const in_addr& ip = reinterpret_cast<const sockaddr_in*>(address.any())->sin_addr;
  return ntohl(ip.s_addr) >> 24 == IN_LOOPBACKNET;
}

std::string WhatListenerNeeds(ListenerKind kind) {
  constexpr const char* kKey =
      "an API key; give --api-key-file or --api-key. To serve everyone who reaches it, give --open "
      "(KVASIR_OPEN=1). A key hides the KV and the responses that were stored without one, and "
      "--open keeps them. So before you switch to keys, erase them with POST /v1/kv/clear and "
      "{\"all_salts\": true}";
  switch (kind) {
    case ListenerKind::kServer:
      return kKey;
    case ListenerKind::kRouter:
      return fmt::format("{}. If only the servers check keys, give the router --open", kKey);
    case ListenerKind::kNode:
    case ListenerKind::kGateway:
      return "a password; give it and its clients --store-password-file. To let everyone who "
             "reaches it read, replace and delete its data, give --open (KVASIR_OPEN=1). Both keep "
             "the stored data";
    case ListenerKind::kStage:
      // Any client could read the rows and the KV of its choice, and keep the real server out.
      return "a password; give this stage and its server --store-password-file";
  }
  return "";
}

}  // namespace

bool IsLoopbackHost(const std::string& host) {
  const StatusOr<std::vector<SocketAddress>> resolved = ResolveHost({host, 0});
  return resolved.ok() && std::ranges::all_of(*resolved, IsLoopbackAddress);
}

Status CheckListenAccess(ListenerKind kind, const std::string& host, bool has_secret,
                         bool is_open) {
  // An empty host is refused where the port is opened.
  if (has_secret || is_open || host.empty() || IsLoopbackHost(host)) return OkStatus();
  const bool has_http = kind == ListenerKind::kServer || kind == ListenerKind::kRouter;
  const char* const option = has_http ? "--host" : "--listen";
  if (const Status resolved = ResolveHost({host, 0}).status(); !resolved.ok())
    return InvalidArgument("{} {}: {}; check the address", option, host, MessageOf(resolved));
  return InvalidArgument("{} {} lets other machines connect, so it needs {}", option, host,
                         WhatListenerNeeds(kind));
}

}  // namespace kvasir
