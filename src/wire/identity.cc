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
  return client;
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
  return fmt::format("{} {} {}", key.number, key.key_count, key.name);
}

std::optional<CheckedKey> CheckedKeyOf(const HttpRequest& request) {
  const std::string* value = request.headers.Find(kKeyField);
  if (value == nullptr) return std::nullopt;
  std::string_view rest = *value;
  const std::optional<uint64_t> number = TakeDecimal(&rest), count = TakeDecimal(&rest);
  if (!number.has_value() || !count.has_value()) return std::nullopt;
  return CheckedKey{static_cast<uint32_t>(*number), static_cast<uint32_t>(*count),
                    std::string(rest)};
}

bool IsFromParent(const HttpRequest& request, std::string_view pass) {
  const std::string* const shown = request.headers.Find(kParentField);
  return shown != nullptr && DigestOfText(*shown) == DigestOfText(pass);
}

}  // namespace kvasir
