#include "route/health.h"

#include <array>
#include <string>

namespace kvasir {
namespace {

constexpr std::array<const char*, 2> kHealthPaths = {"/ready", "/health"};  // Tried in this order.
// After so many checks without a reply, an engine loses the requests that it still holds.
constexpr uint32_t kHungAfter = 3;
// Between two health checks of an engine that works. Hosted ones count requests.
constexpr TimeUs kCheckUs = 2'000'000;
constexpr TimeUs kHostedCheckUs = 30'000'000;

}  // namespace

void HealthChecks::OnTime() {
  for (const uint32_t engine : fleet_.roster().TakeChecks(fleet_.Now())) Check(engine, 0);
}

void HealthChecks::Check(uint32_t engine, size_t path_index) {
  const std::string key = fleet_.KeyFor(engine, fleet_.engine(engine).traits.accepted_key);
  const char* path = kHealthPaths[path_index];
  fleet_.Get(engine, path, key, [=, this](const StatusOr<HttpResponse>& response) {
    if (!response.ok()) return OnSilence(engine, response.status());
    const int status = response->status;
    if (status == kLoopDetected) {
      return fleet_.Failed(
          engine, /*by_check=*/true,
          "requests to it come back to this router; remove it from the list of servers");
    }
    if (status >= 500) {
      return fleet_.Failed(engine, /*by_check=*/true, fmt::format("{} says {}", path, status));
    }
    const bool refused = status == 401 || status == 403;
    if ((refused || status == 404) && path_index + 1 < kHealthPaths.size()) {
      return Check(engine, path_index + 1);
    }
    ReadList(engine, refused);
  });
}

void HealthChecks::OnSilence(uint32_t engine, const Status& status) {
  if (fleet_.IsOnlyLate(engine, status)) return Passed(engine);
  fleet_.Failed(engine, /*by_check=*/true, MessageOf(status));
  // An engine whose machine is gone, or whose process hangs, does not close its connections.
  if (fleet_.state(engine).failures >= kHungAfter) relays_.TakeRequestsFrom(engine);
}

void HealthChecks::ReadList(uint32_t engine, bool was_refused) {
  lists_.Refresh(engine, [=, this](ModelLists::Outcome outcome) {
    // An engine that is ready and refuses only the router may still accept the keys of clients.
    const bool has_own_key = !fleet_.engine(engine).address.key.empty();
    if (outcome == ModelLists::Outcome::kRefused && (has_own_key || was_refused)) {
      return fleet_.Failed(engine, /*by_check=*/true,
                           "it answers health checks with 401; write a key that it accepts behind "
                           "its address in --engines");
    }
    Passed(engine);
  });
}

void HealthChecks::Passed(uint32_t engine) {
  const TimeUs pause_us = fleet_.engine(engine).address.url.tls ? kHostedCheckUs : kCheckUs;
  if (fleet_.roster().OnSuccess(engine, fleet_.Now(), pause_us)) {
    fleet_.options().log(fmt::format("{} answers again", fleet_.url(engine)));
  }
  clears_.SendMissed(engine);
}

}  // namespace kvasir
