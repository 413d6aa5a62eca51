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

Json PlacesNotReached(const Engine& engine, const BlockHash& root) {
  Json places = Json::array();
  const std::vector<StoreState> states = StatesOf(engine);
  for (size_t i = 0; i < states.size(); ++i) {
    for (const UnconfirmedDrop& drop : engine.stores()[i]->UnconfirmedDrops(root)) {
      places.push_back({{"store", states[i].kind},
                        {"address", drop.address},
                        {"reason", drop.reason.empty() ? "it is still at work" : drop.reason},
                        {"will_retry", drop.will_retry}});
    }
  }
  return places;
}

// Removes the roots that all stores have confirmed.
void ReplyOrWait(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                 TimeUs deadline) {
  const Engine& engine = *call.model->engine;
  std::vector<BlockHash>& roots = clearing->roots;
  while (!roots.empty() && PlacesNotReached(engine, roots.back()).empty()) roots.pop_back();
  if (!roots.empty() && call.model->clock->Now() < deadline) {
    return call.exchange->OnDeadline(kDropPollTime, [=] { ReplyOrWait(call, clearing, deadline); });
  }
  Json places = Json::array();
  for (const BlockHash& root : roots) {
    for (const Json& place : PlacesNotReached(engine, root)) {
      if (std::find(places.begin(), places.end(), place) == places.end()) places.push_back(place);
    }
  }
  Json reply = {{"object", "kv.clear"}, {"blocks", clearing->blocks}, {"not_reached", places}};
  if (clearing->all_salts) reply["all_salts"] = true;
  call.Reply(DumpJson(reply));
}

}  // namespace

void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing) {
  ReplyOrWait(call, clearing, call.model->clock->Now() + kMaxDropWaitUs);
}

}  // namespace kvasir
