// How a router ends after a signal.
#ifndef KVASIR_SERVER_PARENT_ROUTER_DRAIN_H_
#define KVASIR_SERVER_PARENT_ROUTER_DRAIN_H_

#include "http/server.h"
#include "route/door.h"

namespace kvasir {

// Lets requests end for up to `timeout_s`, fails the rest, waits for the door's children, and stops the server. A second
// signal ends all waiting.
void DrainRouter(HttpServer& server, RouteDoor& door, float timeout_s);

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_ROUTER_DRAIN_H_
