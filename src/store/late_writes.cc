#include "store/late_writes.h"

#include <algorithm>
#include <optional>

#include "base/strings.h"
#include "io/kept_files.h"

namespace kvasir {

LateWrites::LateWrites(const MarkFolders& folders, std::string_view address, TimeUs horizon_us,
                       TimeUs now, std::string_view endpoint)
    : files_(folders, kept_files::kLateMarks, address, endpoint), horizon_us_(horizon_us) {
  for (const MarkFiles::Mark& mark : files_.List()) {
    if (!mark.is_own) continue;
    entries_[mark.root].has_mark = true;
    if (mark.time <= now + 2 * horizon_us) continue;
    // The clock has been set back.
    files_.Remove(mark.root, mark.time);
    NoteLost({{mark.root}, kAnyStoreKey}, now);
    UpdateMark(mark.root, now);
  }
}

void LateWrites::RemoveExpiredFiles(const MarkFolders& folders, TimeUs now) {
  MarkFiles(folders, kept_files::kLateMarks, /*address=*/"").RemoveAllUntil(now);
}

void LateWrites::Begin(const Write& write) {
  for (const BlockHash& root : write.roots) entries_[root].in_flight.insert(write.key);
}

void LateWrites::NoteLost(const Write& write, TimeUs now) {
  for (const BlockHash& root : write.roots) {
    Entry& entry = entries_[root];
    entry.lost[entry.lost.size() < kMaxLostKeys ? write.key : kAnyStoreKey] = now + horizon_us_;
    entry.has_mark = true;
    changed_roots_.insert(root);
  }
}

void LateWrites::End(const Write& write) {
  for (const BlockHash& root : write.roots) {
    Entry& entry = entries_[root];
    entry.in_flight.extract(write.key);
    if (!entry.in_flight.empty()) continue;
    if (std::exchange(entry.in_flight_until, 0) > 0) changed_roots_.insert(root);
    if (!entry.has_mark) entries_.erase(root);
  }
}

Status LateWrites::Abandon(TimeUs now) {
  for (auto& [root, entry] : entries_) {
    entry.in_flight_until = now + horizon_us_;
    changed_roots_.insert(root);
  }
  put_status_ = OkStatus();
  UpdateMarks(now);
  return put_status_;
}

LateWrites::Expected LateWrites::BeginSweep(const BlockHash& root, TimeUs now) {
  Entry& entry = entries_[root];
  Expected expected = {{entry.in_flight.begin(), entry.in_flight.end()}};
  if (!entry.in_flight.empty()) entry.in_flight_until = now + horizon_us_;
  for (const auto& [until, key] : UpdateMark(root, now)) {
    expected.keys.insert(key);
    expected.lost_until = until;
  }
  return expected;
}

void LateWrites::UpdateMarks(TimeUs now) {
  constexpr TimeUs kExpiryPauseUs = 1'000'000;
  if (now >= expire_at_) {
    expire_at_ = now + kExpiryPauseUs;
    for (const auto& [root, entry] : entries_) {
      if (entry.has_mark) changed_roots_.insert(root);
    }
  }
  for (const BlockHash& root : std::exchange(changed_roots_, {})) UpdateMark(root, now);
}

LateWrites::Arrivals LateWrites::ArrivalsIn(const MarkFiles::Mark& mark) {
  Arrivals arrivals;
  for (const std::string& line : mark.details) {
    const size_t space = line.find(' ');
    const std::optional<TimeUs> until = ParseNumber<TimeUs>(line.substr(0, space));
    if (space == std::string::npos || !until.has_value()) return {{mark.time, kAnyStoreKey}};
    arrivals.emplace(*until, line.substr(space + 1));
  }
  if (arrivals.empty()) arrivals.emplace(mark.time, kAnyStoreKey);
  return arrivals;
}

// Replaces this process's part of the mark, and returns the lost writes of all processes. If two
// of them do that at once, or the mark cannot be written, a later call makes up for it.
LateWrites::Arrivals LateWrites::UpdateMark(const BlockHash& root, TimeUs now) {
  Entry& entry = entries_[root];
  const std::optional<MarkFiles::Mark> mark = files_.Get(root);
  const Arrivals before = mark.has_value() ? ArrivalsIn(*mark) : Arrivals();
  Arrivals lost = before;
  std::erase_if(lost,
                [&](const auto& each) { return each.first <= now || entry.marked.contains(each); });
  const bool is_shared = !lost.empty();

  std::erase_if(entry.lost, [now](const auto& each) { return each.second <= now; });
  entry.marked.clear();
  for (const auto& [key, until] : entry.lost) entry.marked.emplace(until, key);
  lost.insert(entry.marked.begin(), entry.marked.end());
  if (entry.in_flight_until > 0) {
    for (const std::string& key : entry.in_flight) entry.marked.emplace(entry.in_flight_until, key);
  }
  Arrivals after = lost;
  after.insert(entry.marked.begin(), entry.marked.end());

  entry.has_mark = !after.empty();
  if (after.empty()) {
    if (mark.has_value()) files_.Remove(root, mark->time);
    if (entry.in_flight.empty()) entries_.erase(root);
    return lost;
  }
  const TimeUs last_until = after.rbegin()->first;
  // On a full disk, the mark has no details. It must not pass for another process's then.
  if (!is_shared) entry.marked.emplace(last_until, kAnyStoreKey);
  if (after == before) return lost;
  MarkFiles::Details details;
  for (const auto& [until, key] : after) details.insert(fmt::format("{} {}", until, key));
  put_status_.Update(files_.Put(root, last_until, details));
  return lost;
}

}  // namespace kvasir
