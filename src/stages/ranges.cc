#include "stages/ranges.h"

#include <algorithm>
#include <cmath>
#include <utility>

namespace kvasir {
namespace {

// Compared in this order: by which factor the memory is exceeded (0 if it is not), and the time.
using Burden = std::pair<double, double>;

Burden BurdenOf(const MachineCapacity& machine, const LayerNeeds& needs, uint64_t kv_bytes) {
  const uint64_t bytes = machine.BytesFor(needs, kv_bytes);
  const double factor = static_cast<double>(bytes) /
                        static_cast<double>(std::max<uint64_t>(machine.available_bytes, 1));
  return {bytes <= machine.available_bytes ? 0 : factor, needs.work / machine.speed};
}

}  // namespace

LayerNeeds& LayerNeeds::operator+=(const LayerNeeds& other) {
  work += other.work;
  weight_bytes += other.weight_bytes;
  for (size_t pool = 0; pool < pool_shares.size(); ++pool) {
    pool_shares[pool] += other.pool_shares[pool];
  }
  return *this;
}

double LayerNeeds::kv_share() const { return std::min(1.0, std::ranges::max(pool_shares)); }

LayerNeeds NeedsOfRange(std::span<const LayerNeeds> layers, LayerRange range) {
  LayerNeeds sum;
  for (const LayerNeeds& layer : layers.subspan(range.begin, range.size())) sum += layer;
  return sum;
}

uint64_t MachineCapacity::BytesFor(const LayerNeeds& needs, uint64_t kv_bytes) const {
  const double own_kv_bytes = std::ceil(needs.kv_share() * static_cast<double>(kv_bytes));
  return fixed_bytes + needs.weight_bytes + static_cast<uint64_t>(own_kv_bytes);
}

std::vector<LayerRange> ChooseRanges(std::span<const LayerNeeds> layers,
                                     std::span<const MachineCapacity> machines, uint64_t kv_bytes) {
  struct Best {
    Burden worst = {HUGE_VAL, HUGE_VAL};
    uint32_t begin = 0;  // The first layer of the last range.
  };
  const auto layer_count = static_cast<uint32_t>(layers.size());
  // best[m][n] is the best way to give the first n layers to the first m machines.
  std::vector<std::vector<Best>> best(machines.size() + 1, std::vector<Best>(layer_count + 1));
  best[0][0].worst = {0, 0};
  for (size_t m = 0; m < machines.size(); ++m) {
    for (uint32_t begin = 0; begin < layer_count; ++begin) {
      LayerNeeds needs;
      for (uint32_t end = begin + 1; end <= layer_count; ++end) {
        needs += layers[end - 1];
        if (end - begin < machines[m].min_layers) continue;
        const Burden worst = std::max(best[m][begin].worst, BurdenOf(machines[m], needs, kv_bytes));
        if (worst < best[m + 1][end].worst) best[m + 1][end] = {worst, begin};
      }
    }
  }
  std::vector<LayerRange> ranges(machines.size());
  uint32_t end = layer_count;
  for (size_t m = machines.size(); m > 0; --m) {
    ranges[m - 1] = {best[m][end].begin, end};
    end = ranges[m - 1].begin;
  }
  return ranges;
}

}  // namespace kvasir
