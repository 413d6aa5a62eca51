#include "stages/ranges.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>

#include "base/rng.h"

namespace kvasir {
namespace {

// Infinite if a machine lacks memory. Each layer has 10 bytes of KV.
double SlowestTime(const std::vector<LayerNeeds>& layers,
                   const std::vector<MachineCapacity>& machines,
                   const std::vector<LayerRange>& ranges) {
  double slowest = 0;
  for (size_t m = 0; m < machines.size(); ++m) {
    double work = 0;
    uint64_t bytes = machines[m].fixed_bytes;
    for (uint32_t i = ranges[m].begin; i < ranges[m].end; ++i) {
      work += layers[i].work;
      bytes += layers[i].weight_bytes + 10;
    }
    slowest = std::max(slowest,
                       bytes > machines[m].available_bytes ? HUGE_VAL : work / machines[m].speed);
  }
  return slowest;
}

TEST(ChooseRangesProperty, NoOtherRangesThatFitAreFaster) {
  constexpr uint32_t kLayers = 16;
  for (const uint64_t seed : TestSeeds(300)) {
    SCOPED_TRACE(seed);
    Rng rng(seed);
    std::vector<LayerNeeds> layers;
    for (uint32_t i = 0; i < kLayers; ++i) {
      layers.push_back({static_cast<double>(rng.Between(1, 9)), rng.Below(50), {1.0 / kLayers}});
    }
    std::vector<MachineCapacity> machines(3);
    for (MachineCapacity& machine : machines) {
      machine = {0.2 + rng.Uniform(), 100 + rng.Below(400), rng.Below(50)};
    }
    double best = HUGE_VAL;
    for (uint32_t a = 1; a < kLayers; ++a) {
      for (uint32_t b = a + 1; b < kLayers; ++b) {
        best = std::min(best, SlowestTime(layers, machines, {{0, a}, {a, b}, {b, kLayers}}));
      }
    }
    const std::vector<LayerRange> ranges = ChooseRanges(layers, machines, 10 * kLayers);
    uint32_t end = 0;
    for (const LayerRange range : ranges) {
      ASSERT_EQ(range.begin, end);
      ASSERT_GT(end = range.end, range.begin);
    }
    ASSERT_EQ(end, kLayers);
    ASSERT_EQ(SlowestTime(layers, machines, ranges), best);
  }
}

}  // namespace
}  // namespace kvasir
