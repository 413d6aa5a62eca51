#include "api/cache/kv_clear_reply.h"

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "base/json.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kDropPollTime{5};

}  // namespace

Json PlacesAsJson(const std::vector<KvErasure::Place>& places) {
  Json list = Json::array();
  for (const auto& [kind, drop] : places) {
    list.push_back({{"store", kind == BlockStore::Kind::kRemote ? "remote" : "disk"},
                    {"address", drop.address},
                    {"reason", drop.reason},
                    {"will_retry", drop.will_retry}});
  }
  return list;
}

void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                      const Json& with_responses) {
  std::optional<KvErasure>& erasure = clearing->erasure;
  if (erasure.has_value() && !erasure->Poll(call.model->clock->Now())) {
    return call.exchange->OnDeadline(kDropPollTime,
                                     [=] { ReplyWhenDropped(call, clearing, with_responses); });
  }
  Json places = erasure.has_value() ? PlacesAsJson(erasure->NotReached()) : Json::array();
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
  if (clearing->order.all_salts) reply["all_salts"] = true;
  if (!clearing->key.empty()) {
    reply["key"] = clearing->key;
    reply["key_works"] = clearing->key_works;
  }
  call.Reply(DumpJson(reply));
}

}  // namespace kvasir
