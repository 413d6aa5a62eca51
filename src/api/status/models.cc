// GET /v1/models, /v1/models/{id}, /lora-adapters; GET /metrics; GET /v1/requests.
#include <algorithm>
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/profile.h"
#include "base/json.h"
#include "door/model_list.h"
#include "text/utf8.h"
#include "wire/fields.h"
#include "wire/frames.h"
#include "wire/profile.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

Json ModelJson(const ApiCall& call, const std::string& id, const Adapter* adapter) {
  Json json;
  json["id"] = id;
  json["object"] = "model";
  json["created"] = call.service.started_at();
  json["owned_by"] = "kvasir";
  if (call.model != nullptr) {
    const ServedModel& view = call.model->ViewOf(adapter);
    json["max_model_len"] = call.model->context_tokens;
    json["architecture"] = ArchitectureJson(view.sees_images());
    json["status"]["value"] = "loaded";
    if (!view.card.empty()) json[kCardMember] = ReadJson(view.card);
    if (const auto* encoder = call.model->encoder)
      json["task"] = kEncoderTasks[Index(encoder->kind)];
  } else if (call.request().headers.Find(kRouterField) == nullptr) {
    json["status"]["value"] = "loading";  // To a router it would mean that requests may wait here.
  }
  return json;
}

}  // namespace

Json ModelEntries(const ApiCall& call) {
  const ApiService::Options& options = call.service.options();
  const auto adapters = call.model != nullptr ? call.model->adapters : std::span<const Adapter>();
  Json entries = Json::array();
  for (const std::string& name : options.served_names) {
    entries.push_back(ModelJson(call, name, DefaultAdapter(adapters).adapter));
  }
  for (NamedAdapter named : options.adapters) {
    const auto found = std::ranges::find(adapters, named.name, &Adapter::name);
    const Adapter* const loaded = found != adapters.end() ? &*found : nullptr;
    named.has_failed = loaded != nullptr && !loaded->problem.empty();
    if (loaded != nullptr && !named.has_failed) named.tag = loaded->Tag();
    entries.push_back(named.EntryFrom(ModelJson(call, options.served_names.front(), loaded)));
  }
  call.service.prompts().AppendEntries(
      call.request(), call.service.keys().PromptAccessOf(call.tenant, call.request()), &entries);
  return entries;
}

void HandleModels(const ApiCall& call) {
  if (call.request().headers.Find(kBatchField) != nullptr)
    call.exchange->reply_headers().Add(kServersField, "1");
  TellRouterFeatures(call.request(), !call.service.prompts().empty(),
                     &call.exchange->reply_headers());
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
  if (entry == nullptr) {
    return call.Fail(call.service.prompts().empty() ? ModelNotFound(id, call.service.names())
                                                    : ModelOrPromptNotFound(id));
  }
  call.Reply(FormatModel(call.request(), *entry));
}

void HandleAdapters(const ApiCall& call) {
  if (call.request().method == "POST") {
    return call.Fail(BadField("",
                              "Adapters cannot be loaded, unloaded or rescaled while the server "
                              "runs; restart it with --lora-modules NAME=PATH. A request chooses "
                              "an adapter with 'model', and a scale with 'lora'"));
  }
  Json list = Json::array();
  for (const Adapter& adapter : call.model->adapters) {
    Json entry = {{"id", adapter.id},
                  {"path", adapter.path},
                  {"scale", adapter.is_default ? adapter.scale : 0.0}};
    if (!adapter.name.empty()) entry["name"] = adapter.name;
    if (!adapter.problem.empty()) entry["error"] = adapter.problem;
    if (adapter.is_activated()) {
      entry["alora_invocation_string"] =
          RepairUtf8(call.model->text->tokenizer().Decode(adapter.invocation, {.special = true}));
    }
    for (const TokenId token : adapter.invocation)
      entry["alora_invocation_tokens"].push_back(Index(token));
    list.push_back(std::move(entry));
  }
  call.Reply(DumpJson(list));
}

void HandleMetrics(const ApiCall& call) {
  const bool is_admin = call.service.keys().IsAdmin(call.tenant, call.request());
  const PromptAccess access = call.service.keys().PromptAccessOf(call.tenant, call.request());
  call.Reply(is_admin ? call.service.MetricsText(std::nullopt)
                      : call.service.MetricsText(call.key_name, access),
             PrometheusText::kContentType);
}

void HandleRequests(const ApiCall& call) {
  const std::string client = RouterClientOf(call.request()).id;
  const bool is_admin = call.service.keys().IsAdmin(call.tenant, call.request());
  const bool sees_all_clients =
      is_admin || call.request().headers.Find(kAllClientsField) != nullptr;
  const Json entries = call.service.running().Entries(
      is_admin ? std::nullopt : std::optional(call.tenant),
      sees_all_clients ? std::nullopt : std::optional(client), SteadyClock().Now());
  Json list = {{"object", "list"}, {"data", entries}, {"not_reached", Json::array()}};
  call.service.savings().Show(call.tenant, client, &list);
  call.Reply(DumpJson(list));
}

}  // namespace kvasir
