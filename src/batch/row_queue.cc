#include "batch/row_queue.h"

#include <algorithm>

namespace kvasir {

void RowQueue::Add(size_t row, std::string_view prefix_key) {
  const auto common = std::ranges::mismatch(prefix_key, first_key_).in1 - prefix_key.begin();
  if (2 * common <= std::ssize(prefix_key)) {
    groups_.push_back({.first = rows_.size(), .next = rows_.size()});
    first_key_ = prefix_key;
  }
  rows_.push_back(row);
  groups_.back().end = rows_.size();
}

std::optional<size_t> RowQueue::Take(size_t max_open_groups) {
  auto group = std::ranges::find_if(open_, &Group::is_released);
  if (group == open_.end()) {
    const bool may_begin = open_.size() < max_open_groups && begun_count_ < groups_.size();
    group = may_begin ? open_.insert(open_.end(), groups_[begun_count_++]) : open_.begin();
  }
  if (group == open_.end()) return std::nullopt;
  const size_t row = rows_[group->next++];
  if (group->next == group->end) open_.erase(group);
  return row;
}

void RowQueue::NoteEnded(size_t row) {
  for (Group& group : open_) group.is_released |= rows_[group.first] == row;
}

}  // namespace kvasir
