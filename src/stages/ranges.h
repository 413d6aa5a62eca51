// Chooses which machine computes which layers.
//
// A pipeline is as fast as its slowest stage. So the ranges make the longest time as short as the
// machines' memory allows. It is a linear partition, solved by dynamic programming.
// Thread: pure functions.
#ifndef KVASIR_STAGES_RANGES_H_
#define KVASIR_STAGES_RANGES_H_

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "kv/layout.h"
#include "model/layer_range.h"

namespace kvasir {

// What one layer needs, or several together.
struct LayerNeeds {
  double work = 0;
  uint64_t weight_bytes = 0;
  // The share of a block of each group, of a state, and of the newest inputs.
  std::array<double, kMaxKvGroups + 2> pool_shares = {};

  LayerNeeds& operator+=(const LayerNeeds& other);
  // The layers hold at most this share of the KV memory, however it is divided among the pools.
  double kv_share() const;
};

LayerNeeds NeedsOfRange(std::span<const LayerNeeds> layers, LayerRange range);

struct StageRoom {
  double speed = 1;
  uint64_t available_bytes = 0;
  uint64_t fixed_bytes = 0;  // What the process needs besides its layers.
  uint32_t min_layers = 1;

  // `kv_bytes` is the KV memory of all machines together, here and below.
  uint64_t BytesFor(const LayerNeeds& needs, uint64_t kv_bytes) const;
};

// One range for each machine, with at least its min_layers. If no ranges fit, the result is the one that
// exceeds the memory by the smallest factor. REQUIRES: there are enough layers for that.
std::vector<LayerRange> ChooseRanges(std::span<const LayerNeeds> layers,
                                     std::span<const StageRoom> machines, uint64_t kv_bytes);

}  // namespace kvasir

#endif  // KVASIR_STAGES_RANGES_H_
