// KvPinTerms: for how long a pin (pins.h) lasts, and whose room it takes. A value.
#ifndef KVASIR_KV_PIN_TERMS_H_
#define KVASIR_KV_PIN_TERMS_H_

#include <cstdint>

#include "base/clock.h"

namespace kvasir {

// The number under which the server computes and pins its named prompts. No API key has it.
inline constexpr uint32_t kPromptsOwner = UINT32_MAX;

// Owners have equal shares of the limit on all pins. While
// pins are few, each counts as one of at most 16 owners: most of 10,000 keys never pin.
struct KvPinTerms {
  TimeUs until = 0;
  uint32_t owner = 0;  // The number of an API key, or of a group of keys.
  uint32_t owner_count = 1;
  uint32_t share_count = 1;  // A group pools its share with those of its members.
};

}  // namespace kvasir

#endif  // KVASIR_KV_PIN_TERMS_H_
