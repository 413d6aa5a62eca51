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

// nullopt if it still runs.
std::optional<Status> ResultOf(const TextErasure& texts, TimeUs now) {
  if (texts.result.wait_for(std::chrono::seconds(0)) == std::future_status::ready)
    return texts.result.get();
  return now < texts.gives_up_at ? std::nullopt : std::optional(Internal("it does not answer"));
}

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

Json PlaceOfTexts(const std::string& folder, const Status& failure) {
  const UnconfirmedDrop drop = {folder, std::string(MessageOf(failure)), /*will_retry=*/false};
  return PlacesAsJson({{BlockStore::Kind::kDisk, drop}}).front();
}

void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                      const Json& with_responses) {
  std::optional<KvErasure>& erasure = clearing->erasure;
  const TimeUs now = call.model->clock->Now();
  const std::optional<Status> texts =
      clearing->texts.has_value() ? ResultOf(*clearing->texts, now) : OkStatus();
  if ((erasure.has_value() && !erasure->Poll(now)) || !texts.has_value()) {
    return call.exchange->OnDeadline(kDropPollTime,
                                     [=] { ReplyWhenDropped(call, clearing, with_responses); });
  }
  Json places = erasure.has_value() ? PlacesAsJson(erasure->NotReached()) : Json::array();
  if (!texts->ok()) places.push_back(PlaceOfTexts(clearing->texts->folder, *texts));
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
