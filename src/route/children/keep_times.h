// KeepTimes: until when the users of one model want it to stay loaded.
//
// A request may say how long the model stays after it (Ollama's keep_alive). That replaces the time that
// the same user has named before. Invariant: no user shortens another's time. A user who has named no time keeps
// the model for five minutes against the wishes of others.
// Thread: one at a time. Time is O(users).
#ifndef KVASIR_ROUTE_CHILDREN_KEEP_TIMES_H_
#define KVASIR_ROUTE_CHILDREN_KEEP_TIMES_H_

#include <cstdint>
#include <map>
#include <optional>
#include <utility>

#include "base/clock.h"

namespace kvasir {

class KeepTimes {
 public:
  using User = std::pair<uint32_t, uint64_t>;  // A key, and a client of a router.

  // `usual_us` applies after requests that name no time. Both it and `keep_us` may be kNever.
  explicit KeepTimes(TimeUs usual_us = kNever) : usual_us_(usual_us) {}

  void NoteUse(User user, std::optional<TimeUs> keep_us, TimeUs now);
  // The user no longer needs the model.
  void Withdraw(User user);
  void ForgetPast(TimeUs now);

  bool IsKeptByOther(User user, TimeUs now) const;
  // When the model may be unloaded, if it has been idle since `used_at`. May be kNever.
  TimeUs SleepsAt(TimeUs used_at) const;

 private:
  TimeUs usual_us_;
  std::optional<User> last_user_;
  std::optional<TimeUs> last_keep_us_;
  std::map<User, TimeUs> ends_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHILDREN_KEEP_TIMES_H_
