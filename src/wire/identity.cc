#include "wire/identity.h"

#include <algorithm>
#include <cctype>

#include "kv/block_hash.h"
#include "wire/frames.h"

namespace kvasir {

std::string ClientMark(std::string_view key, std::string_view cache_salt) {
  // With the lengths in front, no mark can be extended to the mark of a longer salt.
  return ToHex(DigestOfText(
      fmt::format("kvasir client {} {} {}{}", key.size(), cache_salt.size(), key, cache_salt)));
}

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
  const bool is_vouched_for = request.headers.Find(kKeyField) != nullptr;
  if (key_group != nullptr && is_vouched_for && IsKeyName(*key_group))
    client.key_group = *key_group;
  return client;
}

void AddRouterKeyGroup(const std::string& key_group, HttpHeaders* headers) {
  if (key_group.empty()) return;
  headers->Add(kKeyGroupField, key_group);
  // A parent with keys has already told its child which one it has checked.
  if (headers->Find(kKeyField) == nullptr) headers->Add(kKeyField, kKeyOfRouter);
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

std::string FormatCheckedKey(const CheckedKey& key) {
  const std::string own = fmt::format("{} {} {}", key.number, key.key_count, key.name);
  return key.key_group.empty() ? own
                               : fmt::format("{} {} {}", own, key.key_group_number, key.key_group);
}

std::optional<CheckedKey> CheckedKeyOf(const HttpRequest& request) {
  const std::string* value = request.headers.Find(kKeyField);
  if (value == nullptr) return std::nullopt;
  std::string_view rest = *value;
  const std::optional<uint64_t> number = TakeDecimal(&rest), count = TakeDecimal(&rest);
  if (!number.has_value() || !count.has_value()) return std::nullopt;
  CheckedKey key = {static_cast<uint32_t>(*number), static_cast<uint32_t>(*count),
                    std::string(rest.substr(0, rest.find(' ')))};
  rest.remove_prefix(std::min(key.name.size() + 1, rest.size()));
  if (const std::optional<uint64_t> key_group_number = TakeDecimal(&rest)) {
    key.key_group_number = static_cast<uint32_t>(*key_group_number);
    key.key_group = rest;
  }
  return key;
}

bool IsFromParent(const HttpRequest& request, std::string_view pass) {
  const std::string* const shown = request.headers.Find(kParentField);
  return shown != nullptr && DigestOfText(*shown) == DigestOfText(pass);
}

}  // namespace kvasir
