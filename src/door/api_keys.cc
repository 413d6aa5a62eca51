#include "door/api_keys.h"

#include <algorithm>
#include <charconv>
#include <map>
#include <set>
#include <string_view>

#include "base/check.h"
#include "base/status.h"
#include "wire/router_client.h"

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

// The page derives this from a key without an id (page/server.js). It is too short to give a key away.
std::string PageMarkOf(std::string_view id) {
  uint32_t hash = 0x811c9dc5;  // FNV-1a.
  for (const unsigned char letter : id) hash = (hash ^ letter) * 0x01000193;
  return fmt::format("{:x}", hash >> 8);
}

void SetUpAccount(uint32_t number, const KeyEntry& entry, bool marks_routers,
                  ApiKeys::Account* account) {
  account->has_working_key = !entry.is_disabled;
  account->has_given_name = !entry.name.empty();
  account->name = account->has_given_name ? entry.name : fmt::format("key-{}", number);
  if (account->meter == nullptr) account->meter = std::make_shared<KeyMeter>();
  account->meter->SetLimits(entry.limits);
  account->role = entry.role;
  account->may_route = entry.role == KeyRole::kRouter || !marks_routers;
  account->min_priority = entry.min_priority;
  account->key_group = entry.key_group;
  account->identity = entry.identity();
}

}  // namespace

// The salt of a key is empty, or begins with a hexadecimal digit or a slash. So none is that of a group.
KeyGroup KeyGroup::Named(const std::string& name) { return {name.empty() ? "" : "group " + name}; }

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
  for (const KeyEntry& entry : entries)
    accounts_.push_back({DigestOfText(entry.identity()), "", nullptr});
  if (!empty_) Replace(entries);
}

void ApiKeys::Replace(const std::vector<KeyEntry>& entries, const std::string& file_problem) {
  KV_CHECK(!empty_ && !entries.empty());
  MutexLock lock(mutex_);
  file_problem_ = file_problem;
  std::map<BlockHash, uint32_t> numbers;
  for (uint32_t number = 0; number < accounts_.size(); ++number) {
    numbers[accounts_[number].digest] = number;
    accounts_[number].has_working_key = false;
  }
  listed_.clear();
  logins_.clear();
  // A disabled router's key counts too, or its end would let all other keys act as routers.
  const bool marks_routers = std::ranges::count(entries, KeyRole::kRouter, &KeyEntry::role) > 0;
  for (const KeyEntry& entry : entries) {
    const BlockHash digest = DigestOfText(entry.identity());
    const auto [known, is_new] = numbers.emplace(digest, static_cast<uint32_t>(accounts_.size()));
    if (is_new) accounts_.push_back({digest, "", nullptr});
    const uint32_t number = known->second;
    const bool is_first = listed_.insert(number).second;
    if (!entry.is_disabled) logins_[DigestOfText(entry.key)] = number;
    Account& account = accounts_[number];
    // Among disabled entries, one with a name counts, so that an admin finds the account.
    const bool lacks_name = !account.has_working_key && !account.has_given_name;
    if (is_first || !entry.is_disabled || lacks_name)
      SetUpAccount(number, entry, marks_routers, &account);
    if (!entry.id.empty()) account.page_mark = PageMarkOf(entry.id);
  }
  for (const auto& [number, share] : DividePinRoom(NumberGroupsOfWorkingKeys()))
    accounts_[number].pin_share = share;
}

GroupByAccount ApiKeys::NumberGroupsOfWorkingKeys() {
  GroupByAccount groups;
  for (const auto& [digest, number] : logins_) groups.try_emplace(number);
  for (auto& [number, group] : groups) {
    const std::string name = accounts_[number].key_group;  // A copy, because `accounts_` may grow.
    if (!name.empty()) group = NumberOfKeyGroup(name);
  }
  return groups;
}

// A new group takes the number of an empty account, which is never listed.
uint32_t ApiKeys::NumberOfKeyGroup(const std::string& key_group) {
  const auto [known, is_new] =
      key_group_numbers_.emplace(key_group, static_cast<uint32_t>(accounts_.size()));
  if (is_new) accounts_.emplace_back();
  return known->second;
}

HttpHeaders ApiKeys::HeadersForChild(const HttpRequest& request,
                                     std::optional<uint32_t> number) const {
  HttpHeaders headers;
  if (number.has_value()) headers.Add(kKeyField, FormatCheckedKey(AsChecked(*number)));
  if (const std::string* client = request.headers.Find(kClientField))
    headers.Add(kClientField, *client);
  AddRouterKeyGroup(RouterClientOf(request).key_group, &headers);
  return headers;
}

CheckedKey ApiKeys::AsChecked(uint32_t number) const {
  const Account key = account(number);
  const KvPinTerms& share = key.pin_share;
  return {
      number,   key.role,     share.owner, share.owner_count, share.share_count, ToHex(key.digest),
      key.name, key.key_group};
}

void ApiKeys::Adopt(const CheckedKey& checked) {
  MutexLock lock(mutex_);
  if (checked.number >= accounts_.size()) accounts_.resize(size_t{checked.number} + 1);
  Account& account = accounts_[checked.number];
  account = {BlockHashFromHex(checked.digest).value(), checked.name, nullptr};
  account.key_group = checked.key_group;
  account.role = checked.role;
  account.pin_share = {0, checked.pin_owner, checked.owner_count, checked.share_count};
}

std::string ApiKeys::SaltOf(uint32_t number, const std::string& cache_salt) const {
  // The key's part has a fixed length, so that different pairs never give the same salt.
  std::string salt = empty_ ? std::string() : ToHex(account(number).digest);
  if (salt.empty() && cache_salt.empty()) return salt;
  salt += "/" + cache_salt;
  return salt;
}

KeyGroup ApiKeys::KeyGroupOf(uint32_t number, const HttpRequest& request) const {
  const RouterClient client = RouterClientOf(request);
  if (client.id.empty()) return KeyGroup::Named(account(number).key_group);
  // The group of the router's own key does not count, or each of its clients could clear that.
  if (client.key_group.empty()) return {};
  // A group's name has no slash, so a router's group is never one of this server's own.
  return {KeyGroup::Named(SaltOf(number, client.key_group)).salt, client.id};
}

bool ApiKeys::IsAdmin(uint32_t number, const HttpRequest& request) const {
  return account(number).role == KeyRole::kAdmin && RouterClientOf(request).id.empty();
}

PromptAccess ApiKeys::PromptAccessOf(uint32_t number, const HttpRequest& request) const {
  const Account key = account(number);
  const RouterClient client = RouterClientOf(request);
  if (client.id.empty()) return {/*is_unlimited=*/empty_, key.key_group};
  // Any other key could name any group.
  const bool is_believed = empty_ || key.role == KeyRole::kRouter;
  return {.key_group = is_believed ? client.key_group : ""};
}

std::string ApiKeys::file_problem() const {
  MutexLock lock(mutex_);
  return file_problem_;
}

std::vector<std::string> ApiKeys::ListedNames() const {
  MutexLock lock(mutex_);
  std::vector<std::string> names;
  names.reserve(listed_.size());
  for (const uint32_t number : listed_) names.push_back(accounts_[number].name);
  return names;
}

std::vector<uint32_t> ApiKeys::FindNamed(const std::string& name) const {
  MutexLock lock(mutex_);
  std::vector<uint32_t> numbers;
  for (const uint32_t number : listed_) {
    if (accounts_[number].has_given_name && accounts_[number].name == name)
      numbers.push_back(number);
  }
  return numbers;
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
  for (const auto& [known, number] : logins_) {
    if (EqualInConstantTime(digest, known)) found = number;
  }
  return found;
}

}  // namespace kvasir
