#include "kv/trial_references.h"

#include <algorithm>

namespace kvasir {

TrialReferences::TrialReferences(const CachedBlocks& blocks) : blocks_(blocks) {
  for (uint32_t group = 0; group < blocks.group_count(); ++group) {
    groups_.push_back({std::vector<Entry>(blocks.block_count(group))});
  }
}

void TrialReferences::Reset() {
  const bool has_wrapped = ++trial_ == 0;
  referenced_bytes_ = blocks_.referenced_bytes();
  for (uint32_t group = 0; group < groups_.size(); ++group) {
    if (has_wrapped) std::ranges::fill(groups_[group].entries, Entry());
    groups_[group].unreferenced_count =
        int64_t{blocks_.budget().pool(group).free_count()} + blocks_.evictable_count(group);
  }
}

int64_t TrialReferences::references(uint32_t group, BlockId id) const {
  const Entry& entry = groups_[group].entries[Index(id)];
  return int64_t{blocks_.references(group, id)} + (entry.trial == trial_ ? entry.change : 0);
}

void TrialReferences::Change(uint32_t group, BlockId id, int32_t change) {
  if (id == kNoBlock) return;
  const int64_t before = references(group, id);
  Entry& entry = groups_[group].entries[Index(id)];
  entry = {trial_, (entry.trial == trial_ ? entry.change : 0) + change};
  if (before == 0) {
    --groups_[group].unreferenced_count;
    referenced_bytes_ += blocks_.budget().block_bytes(group);
  } else if (before + change == 0) {
    ++groups_[group].unreferenced_count;
    referenced_bytes_ -= blocks_.budget().block_bytes(group);
  }
}

}  // namespace kvasir
