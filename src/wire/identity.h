// How a router or a parent tells a server whose request it passes on. Thread: pure functions.
#ifndef KVASIR_WIRE_IDENTITY_H_
#define KVASIR_WIRE_IDENTITY_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "http/parser.h"
#include "wire/fields.h"

namespace kvasir {

// Whether `name` has 1 to 64 letters, digits and the characters . _ - @.
bool IsKeyName(std::string_view name);

// The `cache_salt` that a router sends for a client with this key, or the key's id, and this salt of its own. It can
// only be computed with the key, and does not reveal it. Stored KV is named after it, so it must
// stay the same in all releases.
std::string ClientMark(std::string_view key, std::string_view cache_salt);

// With a mark, a router also sends kClientField: "ID NAME". It tells apart the clients whose keys only
// the router checks. Any client can write it, so it only divides what belongs to the request's own key.
struct RouterClient {
  std::string id;  // ClientMark of its key without a salt. Empty: the request has no valid header.
  std::string name;  // May be empty.
  // From kKeyGroupField: the group with which it shares system prompts. May be empty. It too only counts
  // within the request's own key.
  std::string key_group = {};
};
std::string FormatRouterClient(std::string_view key, std::string_view name);
RouterClient RouterClientOf(const HttpRequest& request);
// Adds the headers that name a client's group, unless `key_group` is empty.
void AddRouterKeyGroup(const std::string& key_group, HttpHeaders* headers);
// The name in log and metrics: that of the key, followed by that of a router's client.
std::string NameWithClient(const std::string& key_name, const HttpRequest& request);

enum class KeyRole : uint8_t { kClient, kRouter, kAdmin };

// A parent checks keys for its children, and sends the result in kKeyField, in this order.
struct CheckedKey {
  uint32_t number = 0;
  KeyRole role = KeyRole::kClient;
  uint32_t pin_owner = 0;  // These three are as in KvPinTerms.
  uint32_t owner_count = 1;
  uint32_t share_count = 1;
  std::string digest;  // In hexadecimal.
  std::string name;
  std::string key_group;
};
std::string FormatCheckedKey(const CheckedKey& key);
// REQUIRES: IsFromParent.
std::optional<CheckedKey> CheckedKeyOf(const HttpRequest& request);
// Whether kParentField is `pass`. The time does not depend on where they differ.
bool IsFromParent(const HttpRequest& request, std::string_view pass);

}  // namespace kvasir

#endif  // KVASIR_WIRE_IDENTITY_H_
