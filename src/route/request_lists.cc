#include "route/request_lists.h"

#include <algorithm>
#include <functional>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/json.h"
#include "base/json_shape.h"
#include "door/savings.h"
#include "route/told_client.h"
#include "wire/fields.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

struct ListSource {
  uint32_t engine = 0;
  std::string name;  // The router's server, or the parent's model.
  HttpHeaders headers;
};

Json EmptyRequestList() {
  return {{"object", "list"},
          {"data", Json::array()},
          {"not_reached", Json::array()},
          {"total", SavingsJson({})},
          {"recent", Json::array()}};
}

// Each entry gets the name of its source as the member `label`.
void JoinRequestLists(Fleet& fleet, const std::vector<ListSource>& sources, const char* label,
                      const Json& own_list, const std::shared_ptr<HttpExchange>& exchange) {
  const auto joined = std::make_shared<Json>(own_list);
  const auto awaited = std::make_shared<size_t>(sources.size() + 1);
  const auto count_down = [=] {
    if (--*awaited == 0) exchange->Reply(200, "application/json", DumpJson(*joined));
  };
  for (const ListSource& source : sources) {
    const auto add = [=, name = source.name](const StatusOr<HttpResponse>& response) {
      const bool has_list =
          response.ok() && response->status == 200 && HasSaneShape(response->body);
      Json list = has_list ? ReadJson(response->body) : Json();
      if (!list.contains("data")) list = {{"data", Json::array()}};
      if (list["not_reached"] != Json::array()) (*joined)["not_reached"].push_back(name);
      for (Json& entry : list["data"]) {
        if (!entry.is_object()) continue;
        entry[label] = name;
        (*joined)["data"].push_back(std::move(entry));
      }
      JoinSavings(list, label, name, joined.get());
      count_down();
    };
    fleet.Ask(source.engine, {"GET", "/v1/requests", source.headers, ""},
              fleet.KeyFor(source.engine, ShownKey(exchange->request())),
              fleet.options().check_timeout, add);
  }
  count_down();
}

}  // namespace

void ListRequestsOfServers(Fleet& fleet, const std::vector<uint32_t>& visible,
                           const std::vector<uint32_t>& silent, bool is_admin,
                           const std::shared_ptr<HttpExchange>& exchange) {
  const std::string_view key = ShownKey(exchange->request());
  const RouterClient outer = RouterClientOf(exchange->request());
  Json own_list = EmptyRequestList();
  std::vector<ListSource> sources;
  for (const uint32_t engine : visible) {
    const Fleet::Traits& traits = fleet.engine(engine).traits;
    if (!traits.is_kvasir) continue;
    const ToldClient client = ToldClient::For(fleet, engine, key, outer);
    if (client.is_shared) {
      own_list["not_reached"].push_back(fleet.url(engine));
      continue;
    }
    HttpHeaders headers;
    // A server that has come back with other keys may need other headers, and then refuses.
    if (!traits.setup_tag.empty()) headers.Add(kSetupField, traits.setup_tag);
    client.AddTo(&headers);
    if (is_admin) headers.Add(kAllClientsField, "1");
    // An inner router lists only the admin's own.
    const bool lists_all = client.field.empty() || !traits.setup_tag.empty();
    if (is_admin && !lists_all) own_list["not_reached"].push_back(fleet.url(engine));
    sources.push_back({engine, fleet.url(engine), headers});
  }
  // A client learns the address of a hidden server only if the router or a server has accepted its key.
  const auto checks_keys = [&](uint32_t engine) {
    return fleet.KeysOf(engine).TellsClientsApart();
  };
  const bool is_accepted =
      !fleet.options().api_keys.empty() || std::ranges::any_of(visible, checks_keys);
  for (const uint32_t engine : silent)
    own_list["not_reached"].push_back(is_accepted ? fleet.url(engine) : "a server");
  JoinRequestLists(fleet, sources, "server", own_list, exchange);
}

void ListRequestsOfChildren(ModelHost& host, const ApiKeys& keys,
                            const std::shared_ptr<HttpExchange>& exchange) {
  const HttpRequest& request = exchange->request();
  const std::optional<uint32_t> key = keys.Find(request);
  std::vector<ListSource> sources;
  const bool is_admin = keys.IsAdmin(key.value_or(0), request);
  const bool sees_all_clients = is_admin || request.headers.Find(kAllClientsField) != nullptr;
  HttpHeaders headers = keys.HeadersForChild(request, key);
  if (sees_all_clients) headers.Add(kAllClientsField, "1");
  for (const uint32_t engine : host.Engines()) {
    if (host.is_ready(engine)) sources.push_back({engine, host.name(engine), headers});
  }
  const std::string client = RouterClientOf(request).id;
  Json own_list = EmptyRequestList();
  own_list["data"] = host.Waiting(
      is_admin ? std::nullopt : std::optional(key.value_or(0)),
      sees_all_clients ? std::nullopt : std::optional<uint64_t>(std::hash<std::string>()(client)));
  host.CurrentSavings().Show(key.value_or(0), client, &own_list);  // Children keep none.
  JoinRequestLists(host.fleet(), sources, "model", own_list, exchange);
}

}  // namespace kvasir
