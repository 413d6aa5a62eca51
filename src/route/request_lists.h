// Joins the servers' replies to GET /v1/requests into that of a router or a parent.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_REQUEST_LISTS_H_
#define KVASIR_ROUTE_REQUEST_LISTS_H_

#include <cstdint>
#include <memory>
#include <vector>

#include "door/api_keys.h"
#include "http/server.h"
#include "route/children/model_host.h"
#include "route/fleet.h"

namespace kvasir {

// Both name the client with the same headers as its relayed requests do, so that the servers list only
// its requests. Servers that do not answer are listed in "not_reached". `visible` and `silent` come
// from ModelLists::FindVisible. An admin gets the requests of all clients.
void ListRequestsOfServers(Fleet& fleet, const std::vector<uint32_t>& visible,
                           const std::vector<uint32_t>& silent, bool is_admin,
                           const std::shared_ptr<HttpExchange>& exchange);
void ListRequestsOfChildren(ModelHost& host, const ApiKeys& keys,
                            const std::shared_ptr<HttpExchange>& exchange);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_REQUEST_LISTS_H_
