#include "wire/checked_key.h"

#include <sstream>

#include "base/status.h"
#include "kv/block_hash.h"

namespace kvasir {

std::string FormatCheckedKey(const CheckedKey& key) {
  return fmt::format("{} {} {} {} {} {} {} {}", key.number, static_cast<uint32_t>(key.role),
                     key.pin_owner, key.owner_count, key.share_count, key.digest, key.name,
                     key.key_group);
}

std::optional<CheckedKey> CheckedKeyOf(const HttpRequest& request) {
  const std::string* value = request.headers.Find(kKeyField);
  if (value == nullptr) return std::nullopt;
  std::istringstream words(*value);
  CheckedKey key;
  uint32_t role = 0;
  words >> key.number >> role >> key.pin_owner >> key.owner_count >> key.share_count >>
      key.digest >> key.name;
  if (words.fail()) return std::nullopt;
  key.role = static_cast<KeyRole>(role);
  words >> key.key_group;
  return key;
}

bool IsFromParent(const HttpRequest& request, std::string_view secret) {
  const std::string* const shown = request.headers.Find(kParentField);
  return shown != nullptr && DigestOfText(*shown) == DigestOfText(secret);
}

}  // namespace kvasir
