// Divides the room for pinned KV among the API keys, so that no key can take all of it.
// Thread: pure function.
#ifndef KVASIR_DOOR_PIN_SHARES_H_
#define KVASIR_DOOR_PIN_SHARES_H_

#include <cstdint>
#include <map>
#include <optional>

#include "kv/pin_terms.h"

namespace kvasir {

// For the number of each account that may pin, the number of its group of keys, if it is in one.
// No group has the number of an account.
using GroupByAccount = std::map<uint32_t, std::optional<uint32_t>>;

// Each account and each group gets one equal share. A group pools its share with those of its members,
// and owns their pins. So with three accounts, two of them in a group, that group has three of four
// shares. Returns the terms for each account's number, without a time.
std::map<uint32_t, KvPinTerms> DividePinRoom(const GroupByAccount& groups);

}  // namespace kvasir

#endif  // KVASIR_DOOR_PIN_SHARES_H_
