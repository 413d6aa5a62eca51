#include "api/status/profile.h"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <span>

#include "api/served_model.h"
#include "api/status/metrics.h"

namespace kvasir {
namespace {

std::string ProfileText(const Json& object, const char* name) {
  const auto member = object.find(name);
  return member != object.end() && member->is_string() ? member->get<std::string>() : "";
}

}  // namespace

ServerProfile ReadProfile(const Json& json) {
  ServerProfile profile = {ProfileText(json, "weights"),
                           ProfileText(json, "answers"),
                           ProfileText(json, "store_key"),
                           ProfileText(json, "remote_store"),
                           {}};
  if (!json.contains("stores")) return profile;
  for (const Json& store : json["stores"]) {
    profile.stores.push_back({ProfileText(store, "kind"), ProfileText(store, "address"),
                              ProfileText(store, "state") == "ok"});
  }
  return profile;
}

}  // namespace kvasir
