#include "route/health.h"

#include <array>
#include <chrono>
#include <string>

#include "protocol/error.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

constexpr std::array<const char*, 2> kHealthPaths = {"/ready", "/health"};  // Tried in this order.
// After so many checks without a reply, an engine loses the requests that another one can answer.
constexpr uint32_t kSilentChecks = 3;
// SGLang answers /health only when its scheduler gives output, and waits up to 20 s for that.
constexpr std::chrono::milliseconds kBusyHealthTimeout{25'000};

}  // namespace

void HealthChecks::OnTime() {
  relays_.OnTime();
  const TimeUs now = fleet_.Now();
  for (const uint32_t engine : fleet_.roster().TakeChecks(now)) Check(engine, 0);
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    if (fleet_.in_flight(engine) == 0) continue;
    // An engine that has left the list is checked until its last request ends.
    if (fleet_.roster().TakeCheck(engine, now)) Check(engine, 0);
    const Fleet::Engine& checked = fleet_.engine(engine);
    if (checked.heard_at > checked.silent_since) EndSilence(engine);
    if (checked.silent_checks == 0) continue;
    // An engine whose machine is gone, or whose process hangs, does not close its connections.
    const bool hangs = now - checked.silent_since >= fleet_.options().hang_timeout.count() * 1000;
    if (hangs || checked.silent_checks >= kSilentChecks) relays_.TakeRequestsFrom(engine, hangs);
  }
}

void HealthChecks::Check(uint32_t engine, size_t path_index) {
  const std::string key = fleet_.KeyFor(engine, fleet_.engine(engine).traits.accepted_key);
  const char* path = kHealthPaths[path_index];
  HttpClientRequest request;
  request.target = path;
  const bool lives = path_index > 0;
  const std::chrono::milliseconds timeout =
      lives ? kBusyHealthTimeout : fleet_.options().check_timeout;
  const TimeUs asked_at = fleet_.Now();
  fleet_.Ask(engine, request, key, timeout, [=, this](const StatusOr<HttpResponse>& response) {
    // A Kvasir server behind HTTPS looks hosted until it has listed its models.
    fleet_.engine(engine).is_free_to_check = response.ok()
                                                 ? response->headers.Find(kSetupField) != nullptr
                                                 : IsRefusedConnection(response.status());
    if (!response.ok()) return OnSilence(engine, response.status(), lives ? kNever : asked_at);
    EndSilence(engine);
    const int status = response->status;
    if (status == kLoopDetected) {
      return fleet_.Failed(
          engine, /*by_check=*/true,
          "requests to it come back to this router; remove it from the list of servers");
    }
    if (status == 400 && ReadError(status, response->body).code == "https_required") {
      return fleet_.Failed(engine, /*by_check=*/true,
                           "it speaks HTTPS; give its address with https://");
    }
    if (status == 403 && ReadError(status, response->body).code == "host_not_allowed") {
      return fleet_.Failed(engine, /*by_check=*/true,
                           "it has no API key, and refuses this host name; give its IP address");
    }
    if (status >= 500) {
      return fleet_.Failed(engine, /*by_check=*/true, fmt::format("{} says {}", path, status));
    }
    const bool refused = status == 401 || status == 403;
    if ((refused || status == 404) && path_index + 1 < kHealthPaths.size()) {
      return Check(engine, path_index + 1);
    }
    if (!fleet_.state(engine).listed) return Passed(engine);
    ReadList(engine, refused);
  });
}

// `since`: when the engine was asked; kNever if it has just replied to another question.
void HealthChecks::OnSilence(uint32_t engine, const Status& status, TimeUs since) {
  if (fleet_.IsOnlyLate(engine, status)) return Passed(engine);
  fleet_.Failed(engine, /*by_check=*/true, MessageOf(status));
  // An engine that is shutting down refuses connections, and still completes its answers.
  if (since == kNever || IsRefusedConnection(status)) return EndSilence(engine);
  Fleet::Engine& checked = fleet_.engine(engine);
  if (checked.silent_checks++ == 0) checked.silent_since = since;
}

void HealthChecks::EndSilence(uint32_t engine) {
  fleet_.engine(engine).silent_since = kNever;
  fleet_.engine(engine).silent_checks = 0;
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
  const TimeUs pause_us = fleet_.engine(engine).check_pause_us();
  if (fleet_.roster().OnSuccess(engine, fleet_.Now(), pause_us)) {
    fleet_.options().log(fmt::format("{} is healthy again", fleet_.url(engine)));
  }
  if (fleet_.state(engine).listed) clears_.SendMissed(engine);
}

}  // namespace kvasir
