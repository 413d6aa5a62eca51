#include "cli/router_drain.h"

#include <chrono>

#include "cli/output.h"
#include "cli/signals.h"

namespace kvasir {

void DrainRouter(HttpServer& server, RouteDoor& door, float timeout_s) {
  constexpr std::chrono::milliseconds kDrainTurn{50};
  PrintError("kvasir: draining for up to {} s; a second signal stops now\n", timeout_s);
  server.BeginDrain();
  const auto deadline = std::chrono::steady_clock::now() +
                        std::chrono::milliseconds(static_cast<int64_t>(timeout_s * 1000));
  bool at_once = false;
  while (!at_once && !server.WaitDrained(kDrainTurn) &&
         std::chrono::steady_clock::now() < deadline) {
    at_once = SignalWithin({});
    door.OnTime();
  }
  if (door.has_children()) door.StopChildren();
  while (!at_once && door.has_children()) {
    door.OnTime();
    at_once = SignalWithin(kDrainTurn);
  }
  door.Close();
  server.Stop();
}

}  // namespace kvasir
