#include "door/clear_checks.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "door/routes.h"
#include "wire/fields.h"
#include "wire/profile.h"
#include "wire/router_client.h"

namespace kvasir {

std::optional<ApiError> RefuseClearOfPart(const Json& entries, const std::string& model) {
  const auto is_exact = [&](const Json& entry) { return TextMember(entry, "id") == model; };
  const auto is_alike = [&](const Json& entry) {
    return IsSameModelName(TextMember(entry, "id"), model, /*is_ollamas=*/false);
  };
  auto found = std::find_if(entries.begin(), entries.end(), is_exact);
  if (found == entries.end()) found = std::find_if(entries.begin(), entries.end(), is_alike);
  if (found == entries.end()) return std::nullopt;
  if (found->contains("prompt")) return OnlyAdminsClearPrompts(TextMember(*found, "id"));
  if (!found->contains("adapter")) return std::nullopt;
  return BadField(
      "model",
      "'{}' is an adapter, and cannot be cleared alone. Name its base '{}' to erase the "
      "KV and stored responses of the base and of all its adapters",
      TextMember(*found, "id"), TextMember(*found, "parent"));
}

bool MayClearPrompts(const ApiKeys& keys, uint32_t number, const HttpRequest& request) {
  if (!RouterClientOf(request).id.empty()) return false;
  const KeyRole role = keys.account(number).role;
  return keys.empty() || role == KeyRole::kAdmin ||
         (role == KeyRole::kRouter && IsForPromptOnly(request));
}

std::optional<ApiError> CheckClearOfPrompt(const std::string& prompt, const NamedPrompts& prompts,
                                           const KvClearRequest& clear, bool may_clear) {
  if (!may_clear) return OnlyAdminsClearPrompts(prompt);
  const NamedPrompts::Prompt served = prompts.Find(prompt);
  if (served != nullptr && served->PathIn(clear.model).has_value()) {
    return BadField("model",
                    "A library can only be cleared as a whole, so nothing was erased; name '{}'",
                    prompt);
  }
  if (clear.key.empty()) return std::nullopt;
  return BadField("key",
                  "The named prompt '{}' belongs to no key, so nothing was erased; leave out 'key' "
                  "to erase the prompt's KV, or 'model' to erase the key's data",
                  prompt);
}

bool IsForPromptOnly(const HttpRequest& request) {
  return request.headers.Find(kPromptsField) != nullptr;
}

ApiError OnlyAdminsClearPrompts(const std::string& prompt) {
  ApiError error = Forbidden(
      fmt::format("Only a key with role=admin may clear the named prompt '{}'; nothing was erased. "
                  "Leave out 'model' to erase your own data, which includes your chats with it",
                  prompt));
  error.param = "model";
  return error;
}

ApiError OnlyForAdmins() {
  ApiError error = Forbidden(
      "Only a key with role=admin may send 'key'; nothing was erased. Leave it out to erase your "
      "own data");
  error.param = "key";
  return error;
}

// The name is not repeated, because an admin may have sent the secret in its place.
std::optional<ApiError> FindClearedKey(const ApiKeys& keys, const HttpRequest& request,
                                       const std::string& name, uint32_t* number) {
  if (!keys.IsAdmin(*number, request)) return OnlyForAdmins();
  const std::vector<uint32_t> found = keys.FindNamed(name);
  if (found.size() == 1) {
    *number = found.front();
    return std::nullopt;
  }
  if (!found.empty()) {
    return BadField("key",
                    "{} different keys have this name, so nothing was erased; give each its own "
                    "name= in the key file",
                    found.size());
  }
  ApiError error = BadField("key",
                            "No line of the key file has this name=, so nothing was erased; if the "
                            "line was removed, put it back with the word disabled");
  error.status = 404;
  error.code = "key_not_found";
  return error;
}

}  // namespace kvasir
