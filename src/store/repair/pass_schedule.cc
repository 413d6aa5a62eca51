#include "store/repair/pass_schedule.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr TimeUs kVerifyUs = 200'000, kPassAgainUs = 1'000'000;
constexpr int kStallsToInsist = 2, kStallsToGiveUp = 5;

}  // namespace

void PassSchedule::NoteMap(const StoreMap& map, TimeUs now) {
  if (awaited_until_.empty()) {
    for (const StoreMap::Node& node : map.previous) awaited_until_[node.address] = kNever;
  }
  for (auto& [address, until] : awaited_until_) until = std::min(until, now + kGraceUs);
  for (const StoreMap::Node& node : map.nodes) awaited_until_[node.address] = kNever;
  for (const StoreMap::Node& node : map.leaving) awaited_until_.erase(node.address);
  std::erase_if(awaited_until_, [now](const auto& each) { return each.second <= now; });
  grace_until_ = 0;
  for (const auto& [address, until] : awaited_until_) {
    if (until != kNever) grace_until_ = std::max(grace_until_, until);
  }
  NoteChange(now);
}

void PassSchedule::NoteChange(TimeUs now) {
  overdue_at_ = std::min(overdue_at_, now + kMaxDelayUs);
  grace_until_ = std::min(grace_until_, overdue_at_);
  due_at_ = IsOverdue(now) ? std::min(due_at_, now + kAfterChangeUs) : now + kAfterChangeUs;
  mode_ = Pass::Mode::kSend;
  least_unsettled_ = UINT64_MAX;
  settled_ = false;
}

std::optional<Pass::Mode> PassSchedule::Due(bool drains, TimeUs now) const {
  if (now < due_at_) return std::nullopt;
  return now < grace_until_ && !drains ? Pass::Mode::kCount : mode_;
}

void PassSchedule::NotePass(Pass::Mode mode, const Outcome& outcome, TimeUs now) {
  if (mode == Pass::Mode::kCount) {
    due_at_ = grace_until_;
    return;
  }
  stall_count_ =
      outcome.unsettled < least_unsettled_ ? 0 : std::min(stall_count_ + 1, kStallsToGiveUp);
  least_unsettled_ = std::min(least_unsettled_, outcome.unsettled);
  settled_ = false;
  if (outcome.has_failed || (outcome.unsettled > 0 && stall_count_ < kStallsToGiveUp)) {
    mode_ = stall_count_ >= kStallsToInsist ? Pass::Mode::kInsist : Pass::Mode::kSend;
    due_at_ = now + ((outcome.has_sent ? kVerifyUs : kPassAgainUs) << stall_count_);
  } else if (outcome.has_surplus && mode != Pass::Mode::kTrim) {
    // Only now, so that a node that dies during the move takes no last copy with it.
    mode_ = Pass::Mode::kTrim;
    due_at_ = now;
  } else {
    NoteChange(now);
    due_at_ = now + kAuditUs;
    overdue_at_ = kNever;
    settled_ = true;
  }
}

}  // namespace kvasir
