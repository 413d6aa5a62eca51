// Which client a router names to an engine, also if the request comes from another router.
//
// A router that adds no mark passes the outer router's client on. One that does nests that client
// within its own, but only for a key with role=router. Any other key could invent clients, and gain
// a share of the engine for each.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_TOLD_CLIENT_H_
#define KVASIR_ROUTE_TOLD_CLIENT_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "route/fleet.h"
#include "wire/router_client.h"

namespace kvasir {

struct ToldClient {
  // `key`, its `name` and its `group` are this router's client. `outer` is the one that the request names.
  static ToldClient For(const Fleet& fleet, uint32_t engine, std::string_view key,
                        const RouterClient& outer, std::string_view name = "",
                        const std::string& key_group = "");

  void AddTo(HttpHeaders* headers) const;

  std::string field;           // The value of kClientField. Empty: the engine needs none.
  bool is_shared = false;      // It also stands for the outer router's other clients.
  std::string key_group = {};  // As in RouterClient.
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_TOLD_CLIENT_H_
