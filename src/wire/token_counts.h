// The usage of a request. A value.
#ifndef KVASIR_WIRE_TOKEN_COUNTS_H_
#define KVASIR_WIRE_TOKEN_COUNTS_H_

#include <cstdint>

namespace kvasir {

struct TokenCounts {
  uint64_t prompt = 0;
  uint64_t cached = 0;  // A part of `prompt`.
  uint64_t generated = 0;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_TOKEN_COUNTS_H_
