#include "wire/router_client.h"

#include <algorithm>
#include <cctype>

#include "base/status.h"
#include "kv/block_hash.h"
#include "wire/client_mark.h"

namespace kvasir {

std::string FormatRouterClient(std::string_view key, std::string_view name) {
  return fmt::format("{}{}{}", ClientMark(key, ""), name.empty() ? "" : " ", name);
}

RouterClient RouterClientOf(const HttpRequest& request) {
  const std::string* value = request.headers.Find(kClientField);
  if (value == nullptr) return {};
  RouterClient client = {value->substr(0, value->find(' ')), ""};
  if (!BlockHashFromHex(client.id).has_value()) return {};
  const std::string name = value->substr(std::min(client.id.size() + 1, value->size()));
  if (IsKeyName(name)) client.name = name;
  const std::string* key_group = request.headers.Find(kKeyGroupField);
  if (key_group != nullptr && IsKeyName(*key_group)) client.key_group = *key_group;
  return client;
}

void AddRouterKeyGroup(const std::string& key_group, HttpHeaders* headers) {
  if (!key_group.empty()) headers->Add(kKeyGroupField, key_group);
}

bool IsKeyName(std::string_view name) {
  return !name.empty() && name.size() <= 64 &&
         std::all_of(name.begin(), name.end(), [](unsigned char c) {
           return std::isalnum(c) != 0 || c == '.' || c == '_' || c == '-' || c == '@';
         });
}

std::string NameWithClient(const std::string& key_name, const HttpRequest& request) {
  const std::string client = RouterClientOf(request).name;
  return key_name.empty() || client.empty() ? key_name + client : key_name + "/" + client;
}

}  // namespace kvasir
