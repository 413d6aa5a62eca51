#include "model/batch.h"

#include <algorithm>

namespace kvasir {

void OrderByPrefix(const Batch& batch, std::vector<uint32_t>& order) {
  order.resize(batch.sequences.size());
  for (uint32_t i = 0; i < order.size(); ++i) order[i] = i;
  // Where sequences with different blocks go changes no result; ties keep the batch's order.
  std::sort(order.begin(), order.end(), [&](uint32_t a, uint32_t b) {
    const std::span<const BlockId> x = batch.sequences[a].kv.blocks[0];
    const std::span<const BlockId> y = batch.sequences[b].kv.blocks[0];
    const auto at = std::mismatch(x.begin(), x.end(), y.begin(), y.end());
    if (at.first == x.end() || at.second == y.end()) {
      return x.size() != y.size() ? x.size() < y.size() : a < b;
    }
    return *at.first < *at.second;
  });
}

}  // namespace kvasir
