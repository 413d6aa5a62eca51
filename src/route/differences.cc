#include "route/differences.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <utility>

namespace kvasir {
namespace {

constexpr std::array<const char*, 5> kDifferences = {
    "other weights or another type of KV, so they answer differently and share no KV",
    "another chat template or other defaults, so they answer differently",
    "another size of context, so long answers end differently",
    "another --store-key, so they share no KV",
    "another --kv-remote, so they may share no KV",
};

std::array<bool, kDifferences.size()> Compare(const Fleet::Traits& one,
                                              const Fleet::Traits& other) {
  const ServerProfile& a = one.profile;
  const ServerProfile& b = other.profile;
  if (a.weights.empty() || b.weights.empty()) return {};
  return {a.weights != b.weights, a.weights == b.weights && a.answers != b.answers,
          one.context_tokens != other.context_tokens, a.store_key != b.store_key,
          a.remote_store != b.remote_store};
}

}  // namespace

std::vector<std::string> DifferencesOf(Fleet& fleet, uint32_t engine,
                                       std::span<const uint32_t> engines) {
  std::vector<std::string> sentences;
  const std::vector<std::string> names =
      fleet.state(engine).models.value_or(std::vector<std::string>());
  std::array<bool, kDifferences.size()> said = {};
  for (const uint32_t other : engines) {
    const auto name = std::find_if(names.begin(), names.end(), [&](const std::string& each) {
      return fleet.state(other).Lists(each);
    });
    if (name == names.end() || !fleet.state(other).listed) continue;
    const auto differs = Compare(fleet.engine(engine).traits, fleet.engine(other).traits);
    for (size_t i = 0; i < differs.size(); ++i) {
      if (!differs[i] || std::exchange(said[i], true)) continue;
      sentences.push_back(fmt::format("{} serves '{}' as {} does, but with {}", fleet.url(engine),
                                      *name, fleet.url(other), kDifferences[i]));
    }
  }
  return sentences;
}

Json DescribeEngines(Fleet& fleet, std::span<const uint32_t> engines) {
  Json servers = Json::array();
  for (const uint32_t engine : engines) {
    const Fleet::Traits& traits = fleet.engine(engine).traits;
    Json stores = Json::array();
    for (const ServerProfile::Store& store : traits.profile.stores) {
      stores.push_back({{"kind", store.kind}, {"address", store.address}, {"works", store.works}});
    }
    servers.push_back({{"url", fleet.url(engine)},
                       {"works", fleet.state(engine).working},
                       {"models", fleet.state(engine).models.value_or(std::vector<std::string>())},
                       {"context_tokens", traits.context_tokens},
                       {"stores", std::move(stores)},
                       {"differences", DifferencesOf(fleet, engine, engines)}});
  }
  return {{"servers", std::move(servers)}};
}

}  // namespace kvasir
