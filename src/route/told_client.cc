#include "route/told_client.h"

#include <algorithm>

#include "wire/client_mark.h"

namespace kvasir {

ToldClient ToldClient::For(const Fleet& fleet, uint32_t engine, std::string_view key,
                           const RouterClient& outer, std::string_view name,
                           const std::string& key_group) {
  // ApiKeys::HeadersForChild tells the children.
  if (!fleet.options().parent_pass.empty()) return {};
  const std::string outer_name = outer.name.empty() ? "" : " " + outer.name;
  if (!fleet.NeedsMark(engine, key)) return {outer.id + outer_name, false, outer.key_group};
  const std::string_view id = fleet.IdentityOf(key);
  const auto is_this_router = [&id](const KeyEntry& entry) {
    return entry.role == KeyRole::kRouter && !entry.is_disabled &&
           DigestOfText(entry.identity()) == DigestOfText(id);
  };
  if (!outer.id.empty() && std::ranges::any_of(fleet.options().api_keys, is_this_router)) {
    // Two outer routers may give different groups one name, so the group is nested like the client.
    const std::string nested =
        outer.key_group.empty() ? "" : ClientMark(id, "group " + outer.key_group);
    return {ClientMark(id, outer.id) + outer_name, false, nested};
  }
  if (!outer.id.empty()) return {FormatRouterClient(id, name), /*is_shared=*/true};
  return {FormatRouterClient(id, name), false, key_group};
}

void ToldClient::AddTo(HttpHeaders* headers) const {
  if (field.empty()) return;
  headers->Add(kClientField, field);
  AddRouterKeyGroup(key_group, headers);
}

}  // namespace kvasir
