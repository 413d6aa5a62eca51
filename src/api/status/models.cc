// GET /v1/models, /v1/models/{id}, /lora-adapters; GET /metrics; GET /v1/requests.
#include <algorithm>
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/status/profile.h"
#include "base/json.h"
#include "door/model_list.h"
#include "wire/frames.h"
#include "wire/identity.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

Json ModelJson(const ApiCall& call, const std::string& id) {
  Json json;
  json["id"] = id;
  json["object"] = "model";
  json["created"] = call.service.started_at();
  json["owned_by"] = "kvasir";
  if (call.model != nullptr) {
    json["max_model_len"] = call.model->context_tokens;
    json["architecture"] = ArchitectureJson(call.model->sees_images());
    json["status"]["value"] = "loaded";
    if (!call.model->card.empty()) json[kCardMember] = ReadJson(call.model->card);
    if (const auto* encoder = call.model->encoder)
      json["task"] = kEncoderTasks[Index(encoder->kind)];
  } else if (call.request().headers.Find(kRouterField) == nullptr) {
    json["status"]["value"] = "loading";  // To a router it would mean that requests may wait here.
  }
  return json;
}

}  // namespace

// Lets a router see that two servers have different adapters under one name.
std::string TagOfAdapter(const Adapter& adapter) {
  std::string text = ToHex(adapter.digest);
  for (const TokenId token : adapter.invocation) text += fmt::format(" {}", Index(token));
  return ToHex(DigestOfText(text)).substr(0, 16);
}

Json ModelEntries(const ApiCall& call) {
  Json entries = Json::array();
  for (const std::string& name : call.service.options().served_names) {
    entries.push_back(ModelJson(call, name));
  }
  for (const NamedAdapter& adapter : call.service.options().adapters) {
    entries.push_back(adapter.EntryFrom(entries.front()));
    if (call.model == nullptr) continue;
    const auto loaded = std::ranges::find(call.model->adapters, adapter.name, &Adapter::name);
    if (loaded != call.model->adapters.end()) entries.back()["adapter_tag"] = TagOfAdapter(*loaded);
  }
  return entries;
}

void HandleModels(const ApiCall& call) {
  const Json entries = ModelEntries(call);
  if (call.model == nullptr || call.request().headers.Find(kRouterField) == nullptr) {
    return call.Reply(FormatModelList(call.request(), entries));
  }
  const Json profile = ProfileJson(ProfileOf(*call.model));
  call.Reply(FormatModelList(call.request(), entries, &profile));
}

void HandleModel(const ApiCall& call) {
  const std::string& id = call.request().path_parameter;
  const Json entries = ModelEntries(call);
  const Json* const entry = FindModelEntry(entries, id);
  if (entry == nullptr) return call.Fail(ModelNotFound(id, call.service.names()));
  call.Reply(FormatModel(call.request(), *entry));
}

void HandleAdapters(const ApiCall& call) {
  Json list = Json::array();
  for (const Adapter& adapter : call.model->adapters) {
    Json entry = {
        {"id", adapter.id}, {"path", adapter.path}, {"scale", adapter.is_default ? 1.0 : 0.0}};
    if (!adapter.name.empty()) entry["name"] = adapter.name;
    for (const TokenId token : adapter.invocation)
      entry["alora_invocation_tokens"].push_back(Index(token));
    list.push_back(std::move(entry));
  }
  call.Reply(DumpJson(list));
}

void HandleMetrics(const ApiCall& call) {
  std::optional<std::string> only_key;
  if (call.service.options().hides_other_keys) only_key = call.key_name;
  call.Reply(call.service.MetricsText(only_key), PrometheusText::kContentType);
}

void HandleRequests(const ApiCall& call) {
  const std::string client = RouterClientOf(call.request()).id;
  const Json entries = call.service.running().Entries(call.tenant, client, SteadyClock().Now());
  Json list = {{"object", "list"}, {"data", entries}, {"not_reached", Json::array()}};
  call.service.savings().Show(call.tenant, client, &list);
  call.Reply(DumpJson(list));
}

}  // namespace kvasir
