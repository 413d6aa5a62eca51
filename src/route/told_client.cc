#include "route/told_client.h"

#include <algorithm>

namespace kvasir {

ToldClient ToldClient::For(const Fleet& fleet, uint32_t engine, std::string_view key,
                           const RouterClient& outer, std::string_view name) {
  if (!fleet.options().parent_pass.empty()) return {};  // ApiKeys::IdentityOf tells the children.
  const std::string outer_name = outer.name.empty() ? "" : " " + outer.name;
  if (!fleet.KeysOf(engine).NeedsMark(key)) return {outer.id + outer_name};
  const auto is_this_router = [key](const KeyEntry& entry) {
    return entry.is_router && DigestOfText(entry.key) == DigestOfText(key);
  };
  if (!outer.id.empty() && std::ranges::any_of(fleet.options().api_keys, is_this_router))
    return {ClientMark(key, outer.id) + outer_name};
  return {FormatRouterClient(key, name), /*is_shared=*/!outer.id.empty()};
}

}  // namespace kvasir
