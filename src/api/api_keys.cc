#include "api/api_keys.h"

#include <span>
#include <string_view>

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

ApiKeys::ApiKeys(const std::vector<std::string>& keys) {
  for (const std::string& key : keys) digests_.push_back(DigestOfText(key));
}

std::optional<uint32_t> ApiKeys::Find(const HttpRequest& request) const {
  const std::string_view shown = ShownKey(request);
  if (shown.empty()) return std::nullopt;
  // Digests have one length, and no match ends the loop early.
  const BlockHash digest = DigestOfText(shown);
  std::optional<uint32_t> found;
  for (uint32_t i = 0; i < digests_.size(); ++i) {
    if (EqualInConstantTime(digest, digests_[i])) found = i;
  }
  return found;
}

}  // namespace kvasir
