// ApiKeys: the keys with which clients may use a server or a router, with their names and limits.
//
// Each key has a number, which is at first its position in the list. The list can be replaced while
// requests run. A key keeps its number as long as the process lives, also if it leaves the list.
// Keys with one identity are one account, and have one number.
// A group of keys owns pins as a key does, so it gets a number from the same series.
// Thread: any.
#ifndef KVASIR_DOOR_API_KEYS_H_
#define KVASIR_DOOR_API_KEYS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/mutex.h"
#include "door/key_meter.h"
#include "door/pin_shares.h"
#include "http/parser.h"
#include "kv/block_hash.h"
#include "kv/pin_terms.h"
#include "wire/checked_key.h"

namespace kvasir {

struct KeyEntry {
  std::string key;
  std::string name = {};  // For logs and metrics. Empty: "key-" and its number.
  KeyLimits limits = {};
  KeyRole role = KeyRole::kClient;
  std::optional<int32_t> min_priority = {};
  std::string key_group = {};  // Its members share the KV of system prompts and tools. Empty: none.
  std::string id = {};         // Takes the key's place in all names that are derived from it.
  bool is_disabled = false;

  const std::string& identity() const { return id.empty() ? key : id; }
  bool operator==(const KeyEntry&) const = default;
};

// Which named prompts a request may see and use.
struct PromptAccess {
  bool is_unlimited = false;
  std::string key_group = {};

  // `prompts_group` is empty if the prompt is for every key.
  bool Allows(const std::string& prompts_group) const {
    return is_unlimited || prompts_group.empty() || prompts_group == key_group;
  }
};

// The group of a request's sender. The default value means that it has none.
struct KeyGroup {
  static KeyGroup Named(const std::string& name);

  // Names the group's root. Stored KV is named after it, so it must stay the same in all releases.
  std::string salt;
  // The `cache_salt` with which a request arrives if its sender has set none: a router's mark, or empty.
  std::string unset_cache_salt = {};

  // Whether the group shares in a request with this `cache_salt`.
  bool Covers(const std::string& cache_salt) const {
    return !salt.empty() && cache_salt == unset_cache_salt;
  }
};

class ApiKeys {
 public:
  struct Account {
    BlockHash digest;  // Of its identity.
    std::string name;
    std::shared_ptr<KeyMeter> meter;
    bool may_route = true;  // False if the list marks routers, and this key is none.
    std::optional<int32_t> min_priority = {};
    std::string key_group = {};
    KeyRole role = KeyRole::kClient;
    KvPinTerms pin_share = {};  // Without a time. A member has that of its group.
    bool has_given_name = false;
    std::string identity = {};    // A child does not know it.
    std::string page_mark = {};   // For kChatsField; empty unless a key of the account has an id.
    bool has_working_key = true;  // A child does not know it.
  };

  explicit ApiKeys(const std::vector<KeyEntry>& entries);

  // A disabled entry only names an account that has no working key. `file_problem` is for /health.
  // REQUIRES: neither list is empty, and entries with the same key are equal.
  void Replace(const std::vector<KeyEntry>& entries, const std::string& file_problem = "")
      KV_EXCLUDES(mutex_);
  // For a parent: the headers that tell a child whose request this is. `number` is from Find.
  HttpHeaders HeadersForChild(const HttpRequest& request, std::optional<uint32_t> number) const;
  CheckedKey AsChecked(uint32_t number) const;
  // For a child, which has no list: opens the account of a key that its parent has checked.
  void Adopt(const CheckedKey& checked) KV_EXCLUDES(mutex_);

  bool empty() const { return empty_; }  // Then no key is asked for.
  // Why the key file is not in force as a whole; empty if it is.
  std::string file_problem() const KV_EXCLUDES(mutex_);
  std::vector<std::string> ListedNames() const KV_EXCLUDES(mutex_);
  // The listed accounts to which name= gives this name, also disabled ones.
  std::vector<uint32_t> FindNamed(const std::string& name) const KV_EXCLUDES(mutex_);
  KvPinTerms PinShareOf(uint32_t number) const { return account(number).pin_share; }
  // The number of the key that the request shows; nullopt: it is unknown or disabled.
  // The running time does not reveal where a wrong key differs from a right one.
  std::optional<uint32_t> Find(const HttpRequest& request) const KV_EXCLUDES(mutex_);
  bool Admits(const HttpRequest& request) const { return empty_ || Find(request).has_value(); }
  // Without keys, number 0 has an empty account.
  Account account(uint32_t number) const KV_EXCLUDES(mutex_);
  // The salt of a key's KV names, divided further by the request's own salt.
  std::string SaltOf(uint32_t number, const std::string& cache_salt) const KV_EXCLUDES(mutex_);
  // The group of a request with this key. That of a router's client is the one that the router names.
  KeyGroup KeyGroupOf(uint32_t number, const HttpRequest& request) const KV_EXCLUDES(mutex_);
  // A request that names a router's client never has the rights of the router's key.
  bool IsAdmin(uint32_t number, const HttpRequest& request) const;
  PromptAccess PromptAccessOf(uint32_t number, const HttpRequest& request) const;

 private:
  GroupByAccount NumberGroupsOfWorkingKeys() KV_REQUIRES(mutex_);
  uint32_t NumberOfKeyGroup(const std::string& key_group) KV_REQUIRES(mutex_);

  const bool empty_;
  mutable Mutex mutex_;
  std::vector<Account> accounts_ KV_GUARDED_BY(mutex_);  // [number]
  std::string file_problem_ KV_GUARDED_BY(mutex_);
  std::set<uint32_t> listed_ KV_GUARDED_BY(mutex_);
  std::map<BlockHash, uint32_t> logins_
      KV_GUARDED_BY(mutex_);  // By the digest of a key that works.
  std::map<std::string, uint32_t> key_group_numbers_ KV_GUARDED_BY(mutex_);
};

// The priority of a request that asks for `wanted`, within the limits of its key and of its routers.
int32_t AllowedPriority(int32_t wanted, const ApiKeys::Account& key, const HttpRequest& request);

}  // namespace kvasir

#endif  // KVASIR_DOOR_API_KEYS_H_
