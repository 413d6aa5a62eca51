#include "route/children/keep_times.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr TimeUs kRecentUseUs = 300'000'000;
// Beyond so many users, long times are not noted, because they would never leave the table.
constexpr size_t kMaxKeepingUsers = 1024;

TimeUs EndOfKeep(TimeUs start, TimeUs keep_us) {
  return keep_us == kNever ? kNever : start + keep_us;
}

}  // namespace

void KeepTimes::NoteUse(User user, std::optional<TimeUs> keep_us, TimeUs now) {
  last_user_ = user;
  last_keep_us_ = keep_us;
  TimeUs& end = ends_[user];
  if (!keep_us.has_value()) {
    // Clients load a model with a time, and then chat through an API that has no such field.
    end = std::max(end, now + std::min(usual_us_, kRecentUseUs));
    return;
  }
  const TimeUs longest_us = ends_.size() > kMaxKeepingUsers ? kRecentUseUs : kNever;
  end = EndOfKeep(now, std::min(*keep_us, longest_us));
}

void KeepTimes::Withdraw(User user) {
  ends_.erase(user);
  if (user == last_user_) last_keep_us_ = 0;
}

void KeepTimes::ForgetPast(TimeUs now) {
  std::erase_if(ends_, [now](const auto& end) { return end.second <= now; });
}

bool KeepTimes::IsKeptByOther(User user, TimeUs now) const {
  return std::ranges::any_of(
      ends_, [&](const auto& end) { return end.first != user && end.second > now; });
}

TimeUs KeepTimes::SleepsAt(TimeUs used_at) const {
  TimeUs latest = EndOfKeep(used_at, last_keep_us_.value_or(usual_us_));
  for (const auto& [user, end] : ends_) latest = std::max(latest, end);
  return latest;
}

}  // namespace kvasir
