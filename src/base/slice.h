// Slice: the fraction from begin / total to end / total of anything that is divided among workers.
#ifndef KVASIR_BASE_SLICE_H_
#define KVASIR_BASE_SLICE_H_

#include <algorithm>
#include <cstdint>
#include <span>

namespace kvasir {

struct Slice {
  uint32_t begin = 0;
  uint32_t end = 1;
  uint32_t total = 1;

  uint32_t size() const { return end - begin; }

  // The same fraction of `count` items, cut only at multiples of `step`. It may be empty. Slices
  // that adjoin still do so afterwards. REQUIRES: total > 0, step > 0.
  Slice Of(uint32_t count, uint32_t step = 1) const {
    if (size() == total) return {0, count, count};
    const uint64_t steps = (uint64_t{count} + step - 1) / step;
    const auto scaled = [&](uint32_t at) {
      return static_cast<uint32_t>(std::min<uint64_t>(steps * at / total * step, count));
    };
    return {scaled(begin), scaled(end), count};
  }

  // Items [begin, end).
  template <typename T>
  std::span<T> In(std::span<T> items) const {
    return items.subspan(begin, size());
  }
};

}  // namespace kvasir

#endif  // KVASIR_BASE_SLICE_H_
