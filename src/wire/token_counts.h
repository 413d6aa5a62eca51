// TokenCounts: how many tokens a request has used, as the APIs report in "usage". A value.
#ifndef KVASIR_WIRE_TOKEN_COUNTS_H_
#define KVASIR_WIRE_TOKEN_COUNTS_H_

#include <algorithm>
#include <cstdint>

namespace kvasir {

struct TokenCounts {
  uint64_t prompt = 0;
  uint64_t cached = 0;  // The part of `prompt` whose KV came from the cache.
  uint64_t generated = 0;

  // A retry can continue an answer of which earlier attempts have generated `resumed` tokens. Returns the
  // counts without those tokens, so that they are not charged twice.
  TokenCounts After(uint64_t resumed) const {
    return {prompt, cached, generated - std::min(generated, resumed)};
  }
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_TOKEN_COUNTS_H_
