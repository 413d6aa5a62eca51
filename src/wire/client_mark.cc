#include "wire/client_mark.h"

#include "base/status.h"
#include "kv/block_hash.h"

namespace kvasir {

std::string ClientMark(std::string_view key, std::string_view cache_salt) {
  // With the lengths in front, no mark can be extended to the mark of a longer salt.
  return ToHex(DigestOfText(
      fmt::format("kvasir client {} {} {}{}", key.size(), cache_salt.size(), key, cache_salt)));
}

bool KeyArrangement::TellsClientsApart() const {
  return router_checks_keys || (engine_key.empty() && engine_checks_keys);
}

bool KeyArrangement::NeedsMark(std::string_view client_key) const {
  const bool key_arrives = engine_key.empty() || engine_key == client_key;
  return TellsClientsApart() && !(key_arrives && engine_has_cache_for_each_key);
}

}  // namespace kvasir
