#include "store/late_writes.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr std::string_view kLateMarks = "late";

}  // namespace

LateWrites::LateWrites(const std::string& directory, std::string_view address, TimeUs horizon_us,
                       TimeUs now)
    : files_(directory, kLateMarks, address), horizon_us_(horizon_us) {
  for (const MarkFiles::Mark& mark : files_.List()) {
    // The clock may have been set back.
    if (mark.is_own) entries_[mark.root] = {0, std::min(mark.time, now + horizon_us), mark.time};
  }
}

void LateWrites::RemoveExpiredFiles(const std::string& directory, TimeUs now) {
  MarkFiles(directory, kLateMarks, /*address=*/"").RemoveAllUntil(now);
}

void LateWrites::Begin(const Roots& roots) {
  for (const BlockHash& root : roots) ++entries_[root].in_flight;
}

void LateWrites::NoteLost(const Roots& roots, TimeUs now) {
  for (const BlockHash& root : roots) {
    Entry& entry = entries_[root];
    entry.lost_until = now + horizon_us_;
    Mark(root, entry, now);
  }
}

void LateWrites::End(const Roots& roots) {
  for (const BlockHash& root : roots) {
    Entry& entry = entries_[root];
    if (--entry.in_flight > 0 || entry.lost_until > 0) continue;
    if (entry.marked_until > 0) files_.Remove(root, entry.marked_until);
    entries_.erase(root);
  }
}

void LateWrites::Abandon(TimeUs now) {
  for (auto& [root, entry] : entries_) {
    if (entry.in_flight > 0) Mark(root, entry, now);
  }
}

LateWrites::State LateWrites::BeginSweep(const BlockHash& root, TimeUs now) {
  const auto found = entries_.find(root);
  if (found == entries_.end()) return State::kNone;
  Entry& entry = found->second;
  if (entry.in_flight > 0) Mark(root, entry, now);
  if (now < entry.lost_until) return State::kLost;
  return entry.in_flight > 0 ? State::kInFlight : State::kNone;
}

TimeUs LateWrites::LostUntil(const BlockHash& root) const {
  const auto found = entries_.find(root);
  return found == entries_.end() ? 0 : found->second.lost_until;
}

void LateWrites::Expire(TimeUs now) {
  constexpr TimeUs kExpiryPauseUs = 1'000'000;
  if (now < expire_at_) return;
  expire_at_ = now + kExpiryPauseUs;
  std::erase_if(entries_, [&](const auto& each) {
    const auto& [root, entry] = each;
    if (entry.in_flight > 0 || now < entry.lost_until) return false;
    files_.Remove(root, entry.marked_until);
    return true;
  });
}

// If the file cannot be written, neither can that of a clear, which says so.
void LateWrites::Mark(const BlockHash& root, Entry& entry, TimeUs now) {
  entry.marked_until = now + horizon_us_;
  files_.Put(root, entry.marked_until).IgnoreError();
}

}  // namespace kvasir
