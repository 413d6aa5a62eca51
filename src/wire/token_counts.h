// The usage of a request. A value.
#ifndef KVASIR_WIRE_TOKEN_COUNTS_H_
#define KVASIR_WIRE_TOKEN_COUNTS_H_

#include <algorithm>
#include <cstdint>

namespace kvasir {

struct TokenCounts {
  uint64_t prompt = 0;
  uint64_t cached = 0;  // A part of `prompt`.
  uint64_t generated = 0;

  // The usage of a retry alone, if earlier attempts have decoded `resumed`.
  TokenCounts After(uint64_t resumed) const {
    return {prompt, cached, generated - std::min(generated, resumed)};
  }
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_TOKEN_COUNTS_H_
