#include "api/handover/repetition.h"

#include <algorithm>
#include <cstddef>

namespace kvasir {

bool RepeatsItself(std::span<const TokenId> tokens) {
  constexpr size_t kStretchTokens = 16;
  constexpr size_t kMaxStretches = 64;
  if (tokens.size() < 2 * kStretchTokens) return false;
  const size_t stretch_count = std::min(kMaxStretches, (tokens.size() - kStretchTokens) / 2);
  size_t repeated_count = 0;
  for (size_t end = tokens.size(); end > tokens.size() - stretch_count; --end) {
    const std::span<const TokenId> stretch = tokens.first(end).last(kStretchTokens);
    int copies = 0;
    for (size_t earlier = end - 1; earlier >= kStretchTokens && copies < 2; --earlier) {
      copies += std::ranges::equal(stretch, tokens.first(earlier).last(kStretchTokens)) ? 1 : 0;
    }
    repeated_count += copies == 2 ? 1 : 0;
  }
  return 10 * repeated_count >= 9 * stretch_count;
}

}  // namespace kvasir
