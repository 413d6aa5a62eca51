#include "model/cpu/expert_groups.h"

#include <algorithm>
#include <utility>

namespace kvasir {

void ExpertGroups::LayOut(size_t max_choices, uint32_t expert_count, ScratchLayout& scratch) {
  next_ = scratch.Take<uint32_t>(expert_count);
  rows_ = scratch.Take<uint32_t>(max_choices);
  weights_ = scratch.Take<float>(max_choices);
  groups_ = scratch.Take<Group>(expert_count + max_choices / kMaxRows);
}

// A counting sort.
void ExpertGroups::Sort(std::span<const ExpertChoice> choices, uint32_t per_row,
                        uint32_t expert_count) {
  std::fill_n(next_, expert_count, 0u);
  for (const ExpertChoice& choice : choices) ++next_[choice.expert];
  group_count_ = 0;
  uint32_t first = 0;
  for (uint32_t expert = 0; expert < expert_count; ++expert) {
    uint32_t left = std::exchange(next_[expert], first);
    for (uint32_t pieces = (left + kMaxRows - 1) / kMaxRows; pieces > 0; --pieces) {
      const uint32_t count = left / pieces;
      groups_[group_count_++] = {expert, first, count};
      first += count;
      left -= count;
    }
  }
  for (uint32_t row = 0; size_t{row} * per_row < choices.size(); ++row) {
    for (const ExpertChoice& choice : choices.subspan(size_t{row} * per_row, per_row)) {
      const uint32_t at = next_[choice.expert]++;
      rows_[at] = row;
      weights_[at] = choice.weight;
    }
  }
}

}  // namespace kvasir
