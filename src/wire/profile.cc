#include "wire/profile.h"

#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"
#include "http/parser.h"

namespace kvasir {
namespace {

ServerProfile ReadProfile(const Json& json) {
  ServerProfile profile = {TextMember(json, "weights"),
                           TextMember(json, "answers"),
                           TextMember(json, "store_key"),
                           TextMember(json, "remote_store"),
                           {}};
  if (!json.contains("stores")) return profile;
  for (const Json& store : json["stores"]) {
    profile.stores.push_back({TextMember(store, "kind"), TextMember(store, "address"),
                              TextMember(store, "state") == "ok", TextMember(store, "problem")});
  }
  return profile;
}

std::string_view WithoutDefaultParts(std::string_view name) {
  for (const std::string_view start : {"https://", "http://", "registry.ollama.ai/", "library/"}) {
    if (StartsWithIgnoreCase(name, start)) name.remove_prefix(start.size());
  }
  const size_t colon = name.rfind(':');
  const bool is_latest = colon != name.npos && EqualsIgnoreCase(name.substr(colon), ":latest");
  return is_latest ? name.substr(0, colon) : name;
}

}  // namespace

Json ProfileJson(const ServerProfile& profile) {
  Json stores = Json::array();
  for (const ServerProfile::Store& store : profile.stores) {
    stores.push_back({{"kind", store.kind},
                      {"address", store.address},
                      {"state", store.works ? "ok" : "fails"},
                      {"problem", store.problem}});
  }
  return {{"weights", profile.weights},
          {"answers", profile.answers},
          {"store_key", profile.store_key},
          {"remote_store", profile.remote_store},
          {"stores", std::move(stores)}};
}

std::string HealthOfStore(const std::string& problem, bool has_key) {
  if (problem.empty()) return "ok";
  return has_key ? problem : "fails; ask with an API key to see why";
}

std::string OtherSpelling(std::string_view name) {
  constexpr std::string_view kTag = ":latest";
  return name.ends_with(kTag) ? std::string(name.substr(0, name.size() - kTag.size()))
                              : std::string(name).append(kTag);
}

bool IsSameModelName(std::string_view a, std::string_view b, bool is_ollamas) {
  a = WithoutDefaultParts(a);
  b = WithoutDefaultParts(b);
  return is_ollamas ? EqualsIgnoreCase(a, b) : a == b;
}

std::string TaskOfPath(std::string_view path) {
  if (path.ends_with("/rerank") || path.ends_with("/reranking")) return "rerank";
  if (path.ends_with("/embeddings") || path.ends_with("/embed") || path == "/info") return "embed";
  return path == "/classify" ? "classify" : "";
}

Json ArchitectureJson(bool sees_images) {
  return {
      {"input_modalities", sees_images ? Json::array({"text", "image"}) : Json::array({"text"})},
      {"output_modalities", Json::array({"text"})}};
}

Json NamedAdapter::EntryFrom(Json base) const {
  base["parent"] = TextMember(base, "id");
  base["id"] = name;
  base["adapter"] = is_activated ? "activated" : "plain";
  if (!tag.empty()) base["adapter_tag"] = tag;
  if (has_failed) base["status"]["failed"] = true;
  return base;
}

ModelState ReadModelState(const Json& list, const Json& entry) {
  const Json tokens = entry.value("max_model_len", Json()), status = entry.value("status", Json());
  ModelState model;
  model.name = TextMember(entry, "id");
  model.task = TextMember(entry, "task");
  if (TextMember(entry, "adapter") == "activated") model.kv_owner = TextMember(entry, "parent");
  model.adapter_tag = TextMember(entry, "adapter_tag");
  model.context_tokens = tokens.is_number_unsigned() ? tokens.get<uint64_t>() : 0;
  if (const Json kinds = entry.value("architecture", Json()); kinds.contains("input_modalities")) {
    for (const Json& kind : kinds["input_modalities"]) model.sees_images |= kind == "image";
  }
  model.has_failed = status.contains("failed") && status["failed"] == true;
  model.sleeps = TextMember(status, "value") == "unloaded";
  model.is_loaded = !model.sleeps && TextMember(status, "value") != "loading";
  model.needs_swap = model.sleeps && !status.contains("fits");
  model.profile = ReadProfile(entry.value("kvasir", list.value("kvasir", Json())));
  if (entry.contains("default_sampling"))
    model.default_sampling = DumpJson(entry["default_sampling"]);
  model.has_parent = entry.contains("kvasir");
  model.is_untried = model.has_parent && model.profile.answers.empty();
  return model;
}

}  // namespace kvasir
