// ExpertGroups: the rows (tokens) of a step in a mixture of experts, sorted by the experts that the
// router chose for them.
//
// A group is one expert with its rows: the input of one matrix multiplication. Groups are in the
// order of their experts, with the shared expert last, and the rows of a group ascend. Allocates
// nothing.
// Thread: each worker sorts for itself, which costs less than a barrier.
#ifndef KVASIR_MODEL_CPU_EXPERT_GROUPS_H_
#define KVASIR_MODEL_CPU_EXPERT_GROUPS_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/rows/routing.h"
#include "model/scratch_layout.h"

namespace kvasir {

class ExpertGroups {
 public:
  // An expert with more rows gets several groups of nearly equal size. This bounds the workers'
  // buffers, and unpacking the weights once more for so many rows costs little.
  static constexpr uint32_t kMaxRows = 252;

  struct Group {
    uint32_t expert;
    uint32_t first;  // How many rows the groups before it have.
    uint32_t row_count;
  };

  // Takes the buffers, before the first Sort. `max_choices` limits rows * per_row in Sort. Here and
  // in Sort, `expert_count` includes the shared expert, which every row uses and which has the last
  // number.
  void LayOut(size_t max_choices, uint32_t expert_count, ScratchLayout& scratch);

  // Replaces the groups. `choices` is [rows, per_row]. REQUIRES: the experts of a row differ and
  // are below expert_count.
  void Sort(std::span<const ExpertChoice> choices, uint32_t per_row, uint32_t expert_count);

  // An expert that no row has chosen has no group.
  std::span<const Group> groups() const { return {groups_, group_count_}; }
  // The numbers that the group's rows have in the step.
  std::span<const uint32_t> rows(const Group& group) const {
    return {rows_ + group.first, group.row_count};
  }
  // The router's weight for each of these rows.
  std::span<const float> weights(const Group& group) const {
    return {weights_ + group.first, group.row_count};
  }

 private:
  uint32_t* next_ = nullptr;  // [experts] During Sort, where each expert's next row goes.
  uint32_t* rows_ = nullptr;  // [choices]
  float* weights_ = nullptr;  // [choices]
  Group* groups_ = nullptr;
  size_t group_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_EXPERT_GROUPS_H_
