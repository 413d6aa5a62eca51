#include "route/differences.h"

#include <algorithm>
#include <array>
#include <map>
#include <nlohmann/json.hpp>
#include <utility>

namespace kvasir {
namespace {

constexpr std::array<const char*, 6> kDifferences = {
    "other weights or another type of KV, so they answer differently and share no KV",
    "another chat template or other defaults, so they answer differently",
    "another size of context, so long answers end differently",
    "another --store-key, so they share no KV",
    "another --kv-remote, so they may share no KV",
    "another adapter, so they answer differently",
};
constexpr size_t kAdapterDifference = kDifferences.size() - 1;

std::array<bool, kDifferences.size()> Compare(const ModelState& one, const ModelState& other) {
  const ServerProfile& a = one.profile;
  const ServerProfile& b = other.profile;
  // A parent knows a model's adapters before it has loaded the model.
  const bool has_profiles = !a.weights.empty() && !b.weights.empty();
  return {has_profiles && a.weights != b.weights,
          has_profiles && a.weights == b.weights && a.answers != b.answers,
          has_profiles && one.context_tokens != other.context_tokens,
          has_profiles && a.store_key != b.store_key,
          has_profiles && a.remote_store != b.remote_store,
          !one.adapter_tag.empty() && !other.adapter_tag.empty() &&
              one.adapter_tag != other.adapter_tag};
}

}  // namespace

std::vector<std::string> DifferencesOf(Fleet& fleet, uint32_t engine,
                                       std::span<const uint32_t> engines) {
  std::vector<std::string> sentences;
  // Several names of one model get one sentence.
  std::map<std::string, std::array<bool, kDifferences.size()>> said;
  for (const ModelState& model : fleet.engine(engine).traits.models) {
    for (const uint32_t other : engines) {
      if (!fleet.state(other).listed || !fleet.state(other).Lists(model.name)) continue;
      const auto differs = Compare(model, fleet.engine(other).traits.Of(model.name));
      for (size_t i = 0; i < differs.size(); ++i) {
        const std::string& subject = i == kAdapterDifference ? model.name : model.profile.answers;
        if (!differs[i] || std::exchange(said[subject][i], true)) continue;
        sentences.push_back(fmt::format("{} serves '{}' as {} does, but with {}", fleet.url(engine),
                                        model.name, fleet.url(other), kDifferences[i]));
      }
    }
  }
  return sentences;
}

Json DescribeEngines(Fleet& fleet, std::span<const uint32_t> engines) {
  Json servers = Json::array();
  for (const uint32_t engine : engines) {
    const Fleet::Traits& traits = fleet.engine(engine).traits;
    Json stores = Json::array(), states = Json::object();
    for (const ModelState& model : traits.models) {
      if (model.name.empty()) continue;
      states[model.name] = {{"loaded", model.is_loaded},
                            {"context_tokens", model.context_tokens},
                            {"vision", model.sees_images}};
      for (const ServerProfile::Store& store : model.profile.stores) {
        const Json shown = {
            {"kind", store.kind}, {"address", store.address}, {"works", store.works}};
        if (std::count(stores.begin(), stores.end(), shown) == 0) stores.push_back(shown);
      }
    }
    servers.push_back({{"url", fleet.url(engine)},
                       {"works", fleet.state(engine).working},
                       {"models", fleet.state(engine).models.value_or(std::vector<std::string>())},
                       {"context_tokens", traits.models.front().context_tokens},
                       {"model_states", std::move(states)},
                       {"stores", std::move(stores)},
                       {"differences", DifferencesOf(fleet, engine, engines)}});
  }
  return {{"servers", std::move(servers)}};
}

}  // namespace kvasir
