#include "api/cache/kv_clear_reply.h"

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "api/status/metrics.h"
#include "base/json.h"
#include "engine/engine.h"

namespace kvasir {
namespace {

constexpr TimeUs kMaxDropWaitUs = 2'000'000;
constexpr std::chrono::milliseconds kDropPollTime{5};

Json PlacesNotReached(const Engine* engine, const BlockHash& root) {
  Json places = Json::array();
  const std::vector<StoreState> states = StatesOf(engine);
  for (size_t i = 0; i < states.size(); ++i) {
    for (const UnconfirmedDrop& drop : engine->stores()[i]->UnconfirmedDrops(root)) {
      places.push_back({{"store", states[i].kind},
                        {"address", drop.address},
                        {"reason", drop.reason.empty() ? "it is still at work" : drop.reason},
                        {"will_retry", drop.will_retry}});
    }
  }
  return places;
}

}  // namespace

// Removes the roots that all stores have confirmed.
void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                      const Json& with_responses) {
  const Engine* engine = call.model->engine;
  std::vector<BlockHash>& roots = clearing->roots;
  while (!roots.empty() && PlacesNotReached(engine, roots.back()).empty()) roots.pop_back();
  if (!roots.empty() && call.model->clock->Now() < clearing->dropped_at + kMaxDropWaitUs) {
    return call.exchange->OnDeadline(kDropPollTime,
                                     [=] { ReplyWhenDropped(call, clearing, with_responses); });
  }
  Json places = Json::array();
  for (const BlockHash& root : roots) {
    for (const Json& place : PlacesNotReached(engine, root)) {
      if (std::find(places.begin(), places.end(), place) == places.end()) places.push_back(place);
    }
  }
  for (const Json& place : with_responses) {
    const auto is_same = [&place](const Json& other) {
      return other["address"] == place["address"];
    };
    const auto same = std::find_if(places.begin(), places.end(), is_same);
    if (same == places.end()) {
      places.push_back(place);
    } else if (!place["will_retry"].get<bool>()) {
      *same = place;
    }
  }
  Json reply = {{"object", "kv.clear"}, {"blocks", clearing->blocks}, {"not_reached", places}};
  if (clearing->all_salts) reply["all_salts"] = true;
  call.Reply(DumpJson(reply));
}

}  // namespace kvasir
