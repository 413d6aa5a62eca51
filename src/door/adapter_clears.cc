#include "door/adapter_clears.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "wire/profile.h"

namespace kvasir {

std::optional<ApiError> RefuseClearOfAdapter(const Json& entries, const std::string& model) {
  const auto is_exact = [&](const Json& entry) { return TextMember(entry, "id") == model; };
  const auto is_alike = [&](const Json& entry) {
    return IsSameModelName(TextMember(entry, "id"), model, /*is_ollamas=*/false);
  };
  auto found = std::find_if(entries.begin(), entries.end(), is_exact);
  if (found == entries.end()) found = std::find_if(entries.begin(), entries.end(), is_alike);
  if (found == entries.end() || !found->contains("adapter")) return std::nullopt;
  return BadField(
      "model",
      "'{}' is an adapter, and cannot be cleared alone. Name its base '{}' to erase the "
      "KV and stored responses of the base and of all its adapters",
      TextMember(*found, "id"), TextMember(*found, "parent"));
}

}  // namespace kvasir
