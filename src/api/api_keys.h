// ApiKeys: the keys with which clients may use a server. A value.
#ifndef KVASIR_API_API_KEYS_H_
#define KVASIR_API_API_KEYS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "http/parser.h"
#include "kv/block_hash.h"

namespace kvasir {

class ApiKeys {
 public:
  explicit ApiKeys(const std::vector<std::string>& keys);

  bool empty() const { return digests_.empty(); }  // Then no key is asked for.
  // The number of the key in the header Authorization or X-Api-Key; nullopt: it is none of these.
  // The running time does not reveal where a wrong key differs from a right one.
  std::optional<uint32_t> Find(const HttpRequest& request) const;
  const BlockHash& digest(uint32_t number) const { return digests_[number]; }

 private:
  std::vector<BlockHash> digests_;
};

// The key in the header Authorization or X-Api-Key; empty if the request shows none.
std::string_view ShownKey(const HttpRequest& request);

// The `cache_salt` that a router sends for a client with this key and this salt of its own. It can
// only be computed with the key, and does not reveal it. Stored KV is named after it, so it must
// stay the same in all releases.
std::string ClientMark(std::string_view key, std::string_view cache_salt);

}  // namespace kvasir

#endif  // KVASIR_API_API_KEYS_H_
