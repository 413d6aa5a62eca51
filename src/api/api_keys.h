// ApiKeys: the keys with which clients may use a server or a router, with their names and limits.
//
// Each key has a number, which is at first its position in the list. The list can be replaced while
// requests run. A key keeps its number as long as the process lives, also if it leaves the list.
// Thread: any.
#ifndef KVASIR_API_API_KEYS_H_
#define KVASIR_API_API_KEYS_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/keys/key_meter.h"
#include "base/mutex.h"
#include "http/parser.h"
#include "kv/block_hash.h"

namespace kvasir {

struct KeyEntry {
  std::string key;
  std::string name = {};  // For logs and metrics. Empty: "key-" and its number.
  KeyLimits limits = {};
};

// Whether `name` has 1 to 64 letters, digits and the characters . _ - @.
bool IsKeyName(std::string_view name);

class ApiKeys {
 public:
  struct Account {
    BlockHash digest;
    std::string name;
    std::shared_ptr<KeyMeter> meter;
  };

  explicit ApiKeys(const std::vector<KeyEntry>& entries);

  // If a key is listed twice, its last entry counts. REQUIRES: neither list is empty.
  void Replace(const std::vector<KeyEntry>& entries) KV_EXCLUDES(mutex_);

  bool empty() const { return empty_; }  // Then no key is asked for.
  size_t size() const KV_EXCLUDES(mutex_);
  // The number of the key in the header Authorization or X-Api-Key; nullopt: it is not in the list.
  // The running time does not reveal where a wrong key differs from a right one.
  std::optional<uint32_t> Find(const HttpRequest& request) const KV_EXCLUDES(mutex_);
  // Without keys, number 0 has an empty account.
  Account account(uint32_t number) const KV_EXCLUDES(mutex_);

 private:
  const bool empty_;
  mutable Mutex mutex_;
  std::vector<Account> accounts_ KV_GUARDED_BY(mutex_);  // [number]
  std::vector<uint32_t> listed_ KV_GUARDED_BY(mutex_);
};

// The key in the header Authorization or X-Api-Key; empty if the request shows none.
std::string_view ShownKey(const HttpRequest& request);

// The `cache_salt` that a router sends for a client with this key and this salt of its own. It can
// only be computed with the key, and does not reveal it. Stored KV is named after it, so it must
// stay the same in all releases.
std::string ClientMark(std::string_view key, std::string_view cache_salt);

// With a mark, a router also sends this header: "ID NAME". It tells apart the clients whose keys only
// the router checks. Any client can write it, so it only divides what belongs to the request's own key.
inline constexpr const char* kClientField = "X-Kvasir-Client";
struct RouterClient {
  std::string id;  // ClientMark of its key without a salt. Empty: the request has no valid header.
  std::string name;  // May be empty.
};
std::string FormatRouterClient(std::string_view key, std::string_view name);
RouterClient RouterClientOf(const HttpRequest& request);

// The header in which a stream tells a router the tokens of its prompts, which its events may lack.
inline constexpr const char* kPromptTokensField = "X-Kvasir-Prompt-Tokens";

}  // namespace kvasir

#endif  // KVASIR_API_API_KEYS_H_
