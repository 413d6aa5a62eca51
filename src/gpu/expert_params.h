// The parameters of the kernels for mixtures of experts. Plain data, for the host and for kernels.
// Pointers are addresses of the device.
//
// Each choice of a row gets a slot, which is a row for the experts' products. An expert's slots are
// neighbours, and begin with a tile. Their order varies from run to run, but no result depends on it.
#ifndef KVASIR_GPU_EXPERT_PARAMS_H_
#define KVASIR_GPU_EXPERT_PARAMS_H_

#include <cstdint>

#include "gpu/row_params.h"
#include "kernels/rows/routing.h"

namespace kvasir::gpu {

inline constexpr uint32_t kSlotAlignment = 8;

struct SlotChoice {
  uint32_t expert;
  float weight;
  uint32_t slot;
};

// The choices of a step.
struct Choices {
  const uint32_t* live_rows;  // Later rows only fill up a graph, and choose nothing.
  SlotChoice* choices;        // [rows][used], by ascending expert.
  float* shared_weights;      // [rows]
  uint32_t used;
};

// Gives the choices their slots. One block.
struct GroupParams {
  Choices of;
  uint32_t expert_count;
  uint32_t slot_count;
  uint32_t* slot_rows;     // [slots] kNoRow for one that is not used.
  uint32_t* slot_experts;  // [slots] Likewise.
  ExpertGroups groups;

  constexpr uint32_t shared_bytes() const { return expert_count * sizeof(uint32_t); }
};

// Chooses experts, with a warp for each row. If the launch has one block, it also groups them.
struct RouteParams {
  GroupParams group;
  const float* logits;  // [rows][stride]
  uint32_t stride;
  uint32_t shared_column;  // Has the logit of the shared expert; 0: its weight is 1.
  const float* bias;       // These three are null if the part has none.
  const float* choice_bias;
  const float* expert_scales;
  ExpertScoring scoring;
  bool normalizes;
  uint32_t group_count, used_groups;
  float scale;

  // Scores and keys of experts, keys of groups, and the chosen.
  constexpr uint32_t warp_words() const {
    return 2 * group.expert_count + group_count + group.of.used;
  }
};

// out = the sum of each row's weighted products, in the CPU's order. A thread has four columns.
struct JoinParams {
  Choices of;
  const float* products;  // [slots][columns]
  const float* biases;    // [experts][columns]; null: none.
  const float* shared;    // [rows][columns]; null: none.
  float* out;
  uint32_t columns;
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_EXPERT_PARAMS_H_
