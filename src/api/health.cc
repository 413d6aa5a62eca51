// GET /health, /ready, /version.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "base/json.h"

namespace kvasir {

void HandleHealth(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  const std::shared_ptr<const ServedModel> model = service.model();
  if (model == nullptr) {
    return service.ReplyError(*exchange, "/health", NotAvailable("The model is being loaded"));
  }
  // A store that fails costs time and no answer, so the server is well without it.
  Json json = {{"status", "ok"}};
  for (const StoreState& store : StatesOf(*model->engine)) {
    json["stores"][std::string(store.kind)] = store.problem.empty() ? "ok" : store.problem;
  }
  service.Reply(*exchange, "/health", 200, DumpJson(json));
}

void HandleReady(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  if (service.model() == nullptr) {
    return service.ReplyError(*exchange, "/ready", NotAvailable("The model is being loaded"));
  }
  if (service.draining()) {
    return service.ReplyError(*exchange, "/ready", NotAvailable("The server is shutting down"));
  }
  service.Reply(*exchange, "/ready", 200, "{\"status\":\"ready\"}");
}

void HandleVersion(ApiService& service, std::shared_ptr<HttpExchange> exchange) {
  const Json json = {{"version", service.options().version}};
  service.Reply(*exchange, "/version", 200, DumpJson(json));
}

}  // namespace kvasir
