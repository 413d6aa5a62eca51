#include "door/api_keys.h"

#include <algorithm>
#include <charconv>
#include <map>
#include <set>
#include <string_view>

#include "base/check.h"
#include "base/status.h"

namespace kvasir {
namespace {

// Equal in a time that does not depend on where they differ.
bool EqualInConstantTime(const BlockHash& a, const BlockHash& b) {
  uint8_t difference = 0;
  for (size_t i = 0; i < a.bytes.size(); ++i) {
    difference = static_cast<uint8_t>(difference | (a.bytes[i] ^ b.bytes[i]));
  }
  return difference == 0;
}

}  // namespace

int32_t AllowedPriority(int32_t wanted, const ApiKeys::Account& key, const HttpRequest& request) {
  int32_t priority = std::max(wanted, key.min_priority.value_or(wanted));
  for (const auto& [name, value] : request.headers) {
    if (!EqualsIgnoreCase(name, kMinPriorityField)) continue;
    int32_t least = priority;
    std::from_chars(value.data(), value.data() + value.size(), least);
    priority = std::max(priority, least);
  }
  return priority;
}

ApiKeys::ApiKeys(const std::vector<KeyEntry>& entries) : empty_(entries.empty()) {
  for (const KeyEntry& entry : entries) accounts_.push_back({DigestOfText(entry.key), "", nullptr});
  if (!empty_) Replace(entries);
}

void ApiKeys::Replace(const std::vector<KeyEntry>& entries) {
  KV_CHECK(!empty_ && !entries.empty());
  MutexLock lock(mutex_);
  std::map<BlockHash, uint32_t> numbers;
  for (uint32_t number = 0; number < accounts_.size(); ++number) {
    numbers[accounts_[number].digest] = number;
  }
  listed_.clear();
  const bool marks_routers = std::ranges::any_of(entries, &KeyEntry::is_router);
  for (const KeyEntry& entry : entries) {
    const BlockHash digest = DigestOfText(entry.key);
    const auto [known, is_new] = numbers.emplace(digest, static_cast<uint32_t>(accounts_.size()));
    if (is_new) accounts_.push_back({digest, "", nullptr});
    Account& account = accounts_[listed_.emplace_back(known->second)];
    account.name = entry.name.empty() ? fmt::format("key-{}", known->second) : entry.name;
    if (account.meter == nullptr) account.meter = std::make_shared<KeyMeter>();
    account.meter->SetLimits(entry.limits);
    account.may_route = entry.is_router || !marks_routers;
    account.min_priority = entry.min_priority;
    account.key_group = entry.key_group;
  }
  std::set<uint32_t> key_groups;
  for (const uint32_t number : listed_) {
    const std::string key_group = accounts_[number].key_group;
    if (key_group.empty()) continue;
    const uint32_t key_group_number = NumberOfKeyGroup(key_group);
    accounts_[number].key_group_number = key_group_number;
    key_groups.insert(key_group_number);
  }
  owner_count_ = entries.size() + key_groups.size();
}

// A new group takes the number of an empty account, which is never listed.
uint32_t ApiKeys::NumberOfKeyGroup(const std::string& key_group) {
  const auto [known, is_new] =
      key_group_numbers_.emplace(key_group, static_cast<uint32_t>(accounts_.size()));
  if (is_new) accounts_.emplace_back();
  return known->second;
}

HttpHeaders ApiKeys::IdentityOf(const HttpRequest& request, std::optional<uint32_t> number) const {
  HttpHeaders identity;
  if (number.has_value()) {
    const Account key = account(*number);
    identity.Add(kKeyField, FormatCheckedKey({*number, static_cast<uint32_t>(owner_count()),
                                              key.name, key.key_group_number, key.key_group}));
  }
  if (const std::string* client = request.headers.Find(kClientField))
    identity.Add(kClientField, *client);
  AddRouterKeyGroup(RouterClientOf(request).key_group, &identity);
  return identity;
}

void ApiKeys::Adopt(const CheckedKey& checked, std::string_view key) {
  MutexLock lock(mutex_);
  if (checked.number >= accounts_.size()) accounts_.resize(size_t{checked.number} + 1);
  accounts_[checked.number] = {DigestOfText(key), checked.name, nullptr};
  accounts_[checked.number].key_group = checked.key_group;
  accounts_[checked.number].key_group_number = checked.key_group_number;
  owner_count_ = checked.key_count;
}

std::string ApiKeys::SaltOf(uint32_t number, const std::string& cache_salt) const {
  // The key's part has a fixed length, so that different pairs never give the same salt.
  std::string salt = empty_ ? std::string() : ToHex(account(number).digest);
  if (salt.empty() && cache_salt.empty()) return salt;
  salt += "/" + cache_salt;
  return salt;
}

// The salt of a key is empty, or begins with a hexadecimal digit or a slash. So none is that of a group.
// And a group's name has no slash, so a router's group is never one of this server's own.
KeyGroup ApiKeys::KeyGroupOf(uint32_t number, const HttpRequest& request) const {
  const Account key = account(number);
  const RouterClient client = RouterClientOf(request);
  if (client.id.empty()) {
    return key.key_group.empty() ? KeyGroup()
                                 : KeyGroup{"group " + key.key_group, key.key_group_number};
  }
  // The group of the router's own key does not count, or each of its clients could clear that.
  if (client.key_group.empty()) return {};
  // The pins of all a router's clients count towards the router's key.
  return {"group " + SaltOf(number, client.key_group), number, client.id};
}

std::vector<std::string> ApiKeys::ListedNames() const {
  MutexLock lock(mutex_);
  std::vector<std::string> names;
  names.reserve(listed_.size());
  for (const uint32_t number : listed_) names.push_back(accounts_[number].name);
  return names;
}

size_t ApiKeys::owner_count() const {
  MutexLock lock(mutex_);
  return owner_count_;
}

ApiKeys::Account ApiKeys::account(uint32_t number) const {
  MutexLock lock(mutex_);
  return empty_ ? Account() : accounts_[number];
}

std::optional<uint32_t> ApiKeys::Find(const HttpRequest& request) const {
  const std::string_view shown = ShownKey(request);
  if (shown.empty()) return std::nullopt;
  // Digests have one length, and no match ends the loop early.
  const BlockHash digest = DigestOfText(shown);
  std::optional<uint32_t> found;
  MutexLock lock(mutex_);
  for (const uint32_t number : listed_) {
    if (EqualInConstantTime(digest, accounts_[number].digest)) found = number;
  }
  return found;
}

}  // namespace kvasir
