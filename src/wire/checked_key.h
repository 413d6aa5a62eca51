// CheckedKey: what a parent tells its child about the API key of a request.
//
// A server with several models (the parent) runs one child process for each, and forwards requests to
// it. Only the parent reads the key file and checks keys. It sends the result in the header kKeyField,
// and proves with a secret in kParentField that the request is its own.
// Thread: pure functions.
#ifndef KVASIR_WIRE_CHECKED_KEY_H_
#define KVASIR_WIRE_CHECKED_KEY_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "http/parser.h"
#include "wire/fields.h"

namespace kvasir {

// The setting role= of a line in the key file. A key without it is a client's.
enum class KeyRole : uint8_t { kClient, kRouter, kAdmin };

struct CheckedKey {
  uint32_t number = 0;  // The number of the key's account in the parent (door/api_keys.h).
  KeyRole role = KeyRole::kClient;
  // How much KV the key may pin: the room for pins has `owner_count` equal shares, and `share_count`
  // of them belong to `pin_owner`, which is the number of the account or of its group.
  uint32_t pin_owner = 0;
  uint32_t owner_count = 1;
  uint32_t share_count = 1;
  std::string digest;     // A hash of the key, or of its id= if it has one, in hexadecimal.
  std::string name;       // For logs and metrics.
  std::string key_group;  // The group with which it shares the KV of system prompts. May be empty.
};

// Returns the value of kKeyField: the fields in the order above, separated by spaces.
// REQUIRES: `digest` and `name` are not empty, and no field has a space.
std::string FormatCheckedKey(const CheckedKey& key);
// Reads that header. Returns nullopt if it is missing or malformed. REQUIRES: IsFromParent.
std::optional<CheckedKey> CheckedKeyOf(const HttpRequest& request);

// Whether the request has `secret` in kParentField. The running time does not reveal where a wrong
// value differs from it.
bool IsFromParent(const HttpRequest& request, std::string_view secret);

}  // namespace kvasir

#endif  // KVASIR_WIRE_CHECKED_KEY_H_
