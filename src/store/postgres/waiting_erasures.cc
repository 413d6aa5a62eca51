#include "store/postgres/waiting_erasures.h"

#include <algorithm>
#include <vector>

namespace kvasir {
namespace {

constexpr int64_t kMaxWaitingErasures = 100'000;  // Fewer than the table would ever drop.

}  // namespace

void WaitingErasures::Load() {
  for (const Record& tombstone : table_.List(outbox_).value_or(std::vector<Record>()))
    erasures_[tombstone.name] = {tombstone};
}

bool WaitingErasures::Add(const Erasure& erasure) {
  const Erasure* const held = Find(erasure.tombstone.name);
  if (held == nullptr && std::ssize(erasures_) >= kMaxWaitingErasures) return false;
  if (held == nullptr || held->tombstone.stamp < erasure.tombstone.stamp)
    erasures_[erasure.tombstone.name] = erasure;
  return table_.Merge(erasure.tombstone, outbox_).ok() && is_on_disk_;
}

bool WaitingErasures::Remove(const Record& tombstone) {
  const Erasure* const held = Find(tombstone.name);
  if (held == nullptr || held->tombstone.stamp > tombstone.stamp) return true;
  const Status status = table_.MarkSent(held->tombstone);
  erasures_.erase(tombstone.name);
  return status.ok();
}

WaitingErasures::Erasure* WaitingErasures::Find(const std::string& name) {
  const auto found = erasures_.find(name);
  return found == erasures_.end() ? nullptr : &found->second;
}

WaitingErasures::Erasure* WaitingErasures::First() {
  return erasures_.empty() ? nullptr : &erasures_.begin()->second;
}

bool WaitingErasures::Tend(TimeUs now) {
  if (erasures_.empty()) Load();  // A process that shares the table may have left some.
  return table_.Tend(now);
}

bool WaitingErasures::HasOtherOutboxes() {
  const StatusOr<std::vector<std::string>> names = table_.Outboxes();
  return names.ok() &&
         std::ranges::any_of(*names, [&](const auto& name) { return name != outbox_; });
}

}  // namespace kvasir
