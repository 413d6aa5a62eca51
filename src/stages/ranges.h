// Chooses which machine computes which layers in pipeline parallelism.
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
  double work = 0;  // Multiply-accumulates for one token of a prefill.
  uint64_t weight_bytes = 0;
  // The KV memory is divided into pools. Each KV group (layers that share a block table) has one.
  // Recurrent layers have two more: one for their saved states, and one for their inputs since the
  // last saved state. This is the fraction of each pool that these layers hold.
  std::array<double, kMaxKvGroups + 2> pool_shares = {};

  LayerNeeds& operator+=(const LayerNeeds& other);
  // The layers hold at most this share of the KV memory, however it is divided among the pools.
  double kv_share() const;
};

// The sum over `range`. Here and below, `layers` has an entry for each layer of the model.
LayerNeeds NeedsOfRange(std::span<const LayerNeeds> layers, LayerRange range);

// What one machine can take on.
struct MachineCapacity {
  double speed = 1;  // Relative to the other machines. Layers take the time work / speed.
  uint64_t available_bytes = 0;
  uint64_t fixed_bytes = 0;  // What the process needs besides its layers.
  uint32_t min_layers = 1;

  // The memory that the machine needs for these layers, if the KV cache has `kv_bytes` on all
  // machines together.
  uint64_t BytesFor(const LayerNeeds& needs, uint64_t kv_bytes) const;
};

// Returns one range for each machine, in order and with at least its min_layers. `kv_bytes` is as
// in BytesFor. If no ranges fit, the result is the one that exceeds the memory by the smallest
// factor.
// REQUIRES: there are enough layers for the min_layers of all machines.
std::vector<LayerRange> ChooseRanges(std::span<const LayerNeeds> layers,
                                     std::span<const MachineCapacity> machines, uint64_t kv_bytes);

}  // namespace kvasir

#endif  // KVASIR_STAGES_RANGES_H_
