#include "api/api_keys.h"

#include <algorithm>
#include <cctype>
#include <map>
#include <span>
#include <string_view>

#include "base/check.h"
#include "base/status.h"

namespace kvasir {
namespace {

BlockHash DigestOfText(std::string_view text) {
  return DigestOf(std::as_bytes(std::span<const char>(text.data(), text.size())));
}

// Equal in a time that does not depend on where they differ.
bool EqualInConstantTime(const BlockHash& a, const BlockHash& b) {
  uint8_t difference = 0;
  for (size_t i = 0; i < a.bytes.size(); ++i) {
    difference = static_cast<uint8_t>(difference | (a.bytes[i] ^ b.bytes[i]));
  }
  return difference == 0;
}

}  // namespace

std::string_view ShownKey(const HttpRequest& request) {
  constexpr std::string_view kBearer = "Bearer ";
  if (const std::string* value = request.headers.Find("Authorization")) {
    const std::string_view text = *value;
    if (text.size() > kBearer.size() && EqualsIgnoreCase(text.substr(0, kBearer.size()), kBearer)) {
      return text.substr(kBearer.size());
    }
    return {};
  }
  const std::string* value = request.headers.Find("X-Api-Key");
  return value == nullptr ? std::string_view() : std::string_view(*value);
}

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
  for (const KeyEntry& entry : entries) {
    const BlockHash digest = DigestOfText(entry.key);
    const auto [known, is_new] = numbers.emplace(digest, static_cast<uint32_t>(accounts_.size()));
    if (is_new) accounts_.push_back({digest, "", nullptr});
    Account& account = accounts_[listed_.emplace_back(known->second)];
    account.name = entry.name.empty() ? fmt::format("key-{}", known->second) : entry.name;
    if (account.meter == nullptr) account.meter = std::make_shared<KeyMeter>();
    account.meter->SetLimits(entry.limits);
  }
}

size_t ApiKeys::size() const {
  MutexLock lock(mutex_);
  return listed_.size();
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
