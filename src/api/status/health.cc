// GET /health, /ready, /version.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "base/json.h"

namespace kvasir {

void HandleHealth(const ApiCall& call) {
  // A problem names addresses and paths, which are not for clients without a key.
  const bool has_key = call.service.TenantOf(call.request()).has_value();
  // A store that fails costs time and no answer, so the server is well without it.
  Json json = {{"status", "ok"}};
  for (const StoreState& store : StatesOf(*call.model->engine)) {
    const std::string problem = has_key ? store.problem : "fails; ask with an API key to see why";
    json["stores"][std::string(store.kind)] = store.problem.empty() ? "ok" : problem;
  }
  call.Reply(DumpJson(json));
}

void HandleReady(const ApiCall& call) {
  if (call.service.draining()) {
    return call.Fail(NotAvailable("The server is shutting down"));
  }
  call.Reply("{\"status\":\"ready\"}");
}

void HandleVersion(const ApiCall& call) {
  const Json json = {{"version", call.service.options().version}};
  call.Reply(DumpJson(json));
}

}  // namespace kvasir
