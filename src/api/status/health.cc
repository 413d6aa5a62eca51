// GET /health, /ready, /version.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "base/json.h"
#include "door/page.h"
#include "wire/profile.h"

namespace kvasir {

void HandleHealth(const ApiCall& call) {
  const bool has_key = call.service.TenantOf(call.request()).has_value();
  // A store that fails costs time and no answer, so the server is well without it.
  Json json = {{"status", "ok"}};
  for (const StoreState& store : StatesOf(call.model->any_engine())) {
    json["stores"][std::string(store.kind)] = HealthOfStore(store.problem, has_key);
  }
  if (const std::string problem = call.service.responses().numbers().problem; !problem.empty())
    json["stores"]["responses"] = HealthOfStore(problem, has_key);
  std::optional<PromptAccess> access;
  if (has_key) access = call.service.keys().PromptAccessOf(call.tenant, call.request());
  call.service.prompts().AddToHealth(access, &json);
  if (const std::string problem = call.service.keys().file_problem(); !problem.empty())
    json["key_file"] = problem;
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

// GET / and /page/{id}: a chat and a picture of the cache.
void HandlePage(const ApiCall& call) {
  const std::string& path = call.request().path_parameter;
  const RequestRecord record = call.RecordOf(200);
  if (!ReplyPageFile(*call.exchange, path.empty() ? "index.html" : std::string_view(path))) {
    ApiError error = BadField("", "There is no file {}", call.request().path);
    error.status = 404;
    return call.Fail(error);
  }
  call.Record(record);
}

}  // namespace kvasir
