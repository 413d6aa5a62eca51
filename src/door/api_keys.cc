#include "door/api_keys.h"

#include <algorithm>
#include <charconv>
#include <map>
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
  key_count_ = entries.size();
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
  }
}

HttpHeaders ApiKeys::IdentityOf(const HttpRequest& request, std::optional<uint32_t> number) const {
  HttpHeaders identity;
  if (number.has_value()) {
    identity.Add(kKeyField,
                 FormatCheckedKey({*number, static_cast<uint32_t>(size()), account(*number).name}));
  }
  if (const std::string* client = request.headers.Find(kClientField))
    identity.Add(kClientField, *client);
  return identity;
}

void ApiKeys::Adopt(const CheckedKey& checked, std::string_view key) {
  MutexLock lock(mutex_);
  if (checked.number >= accounts_.size()) accounts_.resize(size_t{checked.number} + 1);
  accounts_[checked.number] = {DigestOfText(key), checked.name, nullptr};
  key_count_ = checked.key_count;
}

std::string ApiKeys::SaltOf(uint32_t number, const std::string& cache_salt) const {
  // The key's part has a fixed length, so that different pairs never give the same salt.
  std::string salt = empty_ ? std::string() : ToHex(account(number).digest);
  if (salt.empty() && cache_salt.empty()) return salt;
  salt += "/" + cache_salt;
  return salt;
}

size_t ApiKeys::size() const {
  MutexLock lock(mutex_);
  return key_count_;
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
