#include "api/cache/kv_clear_reply.h"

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

void ReplyOrWait(const ApiCall& call, const BlockHash& root, uint64_t blocks, TimeUs deadline) {
  Json places = PlacesNotReached(*call.model->engine, root);
  if (!places.empty() && call.model->clock->Now() < deadline) {
    return call.exchange->OnDeadline(kDropPollTime,
                                     [=] { ReplyOrWait(call, root, blocks, deadline); });
  }
  call.Reply(
      DumpJson({{"object", "kv.clear"}, {"blocks", blocks}, {"not_reached", std::move(places)}}));
}

}  // namespace

void ReplyWhenDropped(const ApiCall& call, const BlockHash& root, uint64_t blocks) {
  ReplyOrWait(call, root, blocks, call.model->clock->Now() + kMaxDropWaitUs);
}

}  // namespace kvasir
