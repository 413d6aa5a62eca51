// GET /v1/models, /v1/models/{id}; GET /metrics.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/status/model_list.h"
#include "base/json.h"

namespace kvasir {
namespace {

Json ModelJson(const ApiCall& call, const std::string& id) {
  Json json;
  json["id"] = id;
  json["object"] = "model";
  json["created"] = call.service.started_at();
  json["owned_by"] = "kvasir";
  if (call.model != nullptr) json["max_model_len"] = call.model->context_tokens;
  return json;
}

}  // namespace

void HandleModels(const ApiCall& call) {
  Json entries = Json::array();
  for (const std::string& name : call.service.options().served_names) {
    entries.push_back(ModelJson(call, name));
  }
  call.Reply(FormatModelList(call.request(), entries));
}

void HandleModel(const ApiCall& call) {
  const std::string& id = call.request().path_parameter;
  if (!call.service.HasName(id)) {
    return call.Fail(ModelNotFound(id));
  }
  call.Reply(FormatModel(call.request(), ModelJson(call, id)));
}

void HandleMetrics(const ApiCall& call) {
  std::optional<EngineSnapshot> engine;
  std::vector<StoreState> stores;
  if (call.model != nullptr) {
    engine = call.model->engine->snapshot();
    stores = StatesOf(*call.model->engine);
  }
  std::string text = call.service.metrics().Render(call.service.options().served_names.front(),
                                                   engine, call.service.http_counters(), stores);
  call.Reply(std::move(text), PrometheusText::kContentType);
}

}  // namespace kvasir
