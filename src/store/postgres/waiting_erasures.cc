#include "store/postgres/waiting_erasures.h"

#include <algorithm>
#include <vector>

namespace kvasir {
namespace {

constexpr int64_t kMaxWaitingErasures = 100'000;  // Fewer than the table would ever drop.

}  // namespace

WaitingErasures::WaitingErasures(const std::vector<RecordTable::Options>& tables,
                                 std::string outbox)
    : outbox_(std::move(outbox)) {
  for (const RecordTable::Options& options : tables) Load(tables_.emplace_back(options));
}

void WaitingErasures::Load(RecordTable& table) {
  for (const ListedRecord& listed : table.List(outbox_).value_or(std::vector<ListedRecord>())) {
    const Record& tombstone = listed.header;
    const Erasure* const held = Find(tombstone.name);
    if (held == nullptr || held->tombstone.stamp < tombstone.stamp)
      erasures_[tombstone.name] = {tombstone};
  }
}

bool WaitingErasures::Add(const Erasure& erasure) {
  const Erasure* const held = Find(erasure.tombstone.name);
  if (held == nullptr && std::ssize(erasures_) >= kMaxWaitingErasures) return false;
  if (held == nullptr || held->tombstone.stamp < erasure.tombstone.stamp)
    erasures_[erasure.tombstone.name] = erasure;
  bool is_saved = false;
  for (RecordTable& table : tables_) is_saved |= table.Merge(erasure.tombstone, outbox_).ok();
  return is_saved;
}

bool WaitingErasures::Remove(const Record& tombstone) {
  const Erasure* const held = Find(tombstone.name);
  if (held == nullptr || held->tombstone.stamp > tombstone.stamp) return true;
  Status status;
  for (RecordTable& table : tables_) status.Update(table.MarkSent(held->tombstone));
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
  if (tables_.empty()) return false;
  if (erasures_.empty()) {
    Load(tables_.front());  // A process that shares the table may have left some.
    return tables_.front().Tend(now);
  }
  bool has_more = false;
  for (RecordTable& table : tables_) has_more |= table.Tend(now);
  return has_more;
}

bool WaitingErasures::HasOtherOutboxes() {
  for (RecordTable& table : tables_) {
    for (const std::string& name : table.Outboxes().value_or(std::vector<std::string>())) {
      if (name != outbox_) return true;
    }
  }
  return false;
}

}  // namespace kvasir
