#include "server/parent/router_drain.h"

#include <chrono>

#include "io/log.h"
#include "io/signals.h"

namespace kvasir {

void DrainRouter(HttpServer& server, RouteDoor& door, float timeout_s) {
  constexpr std::chrono::milliseconds kDrainTurn{50};
  constexpr std::chrono::milliseconds kLastEvents{500};  // For errors to reach their clients.
  PrintError("kvasir: draining for up to {} s; a second signal stops now\n", timeout_s);
  door.BeginDrain();
  const auto deadline = std::chrono::steady_clock::now() +
                        std::chrono::milliseconds(static_cast<int64_t>(timeout_s * 1000));
  bool at_once = false;
  while (!at_once && std::chrono::steady_clock::now() < deadline) {
    door.OnTime();
    const bool listens = door.must_listen();
    if (!listens) server.BeginDrain();
    if (!listens && server.WaitDrained(kDrainTurn)) break;
    at_once = SignalWithin(listens ? kDrainTurn : std::chrono::milliseconds());
  }
  door.CutRequests();
  server.BeginDrain();
  (void)server.WaitDrained(kLastEvents);
  if (door.has_children()) door.StopChildren();
  while (!at_once && door.has_children()) {
    door.OnTime();
    at_once = SignalWithin(kDrainTurn);
  }
  door.Close();
  server.Stop();
}

}  // namespace kvasir
