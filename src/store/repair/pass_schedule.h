// PassSchedule: when a node makes its next pass, and of which kind.
// There is no I/O here, and the time is an argument. Thread: one.
#ifndef KVASIR_STORE_REPAIR_PASS_SCHEDULE_H_
#define KVASIR_STORE_REPAIR_PASS_SCHEDULE_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "base/clock.h"
#include "store/repair/pass.h"

namespace kvasir {

class PassSchedule {
 public:
  // Servers follow a new map, and repeat their clears to new nodes, before any block moves.
  static constexpr TimeUs kSettleUs = 2'000'000;
  // A node that has left the map without a drain may only be restarting.
  static constexpr TimeUs kGraceUs = 15'000'000;
  // Further changes, as from a node in a crash loop, postpone repair by no more than this.
  static constexpr TimeUs kMaxDelayUs = 30'000'000;
  // Finds the copies that servers have failed to write.
  static constexpr TimeUs kAuditUs = 3'600'000'000;

  struct Outcome {
    uint64_t unsettled = 0;
    bool has_sent = false;
    bool has_surplus = false;
    bool has_failed = false;
  };

  void NoteMap(const StoreMap& map, TimeUs now);
  // A node has restarted or answers again, and may lack something.
  void NoteChange(TimeUs now);
  // nullopt: no pass is due.
  std::optional<Pass::Mode> Due(bool drains, TimeUs now) const;
  void NotePass(Pass::Mode mode, const Outcome& outcome, TimeUs now);

  // Whether more passes would change nothing.
  bool settled() const { return settled_; }
  bool IsOverdue(TimeUs now) const { return now >= overdue_at_; }
  TimeUs due_at() const { return due_at_; }

 private:
  std::map<std::string, TimeUs> awaited_until_;  // By address; kNever while it is in the map.
  TimeUs grace_until_ = 0;
  TimeUs overdue_at_ = kNever;
  TimeUs due_at_ = kNever;
  Pass::Mode mode_ = Pass::Mode::kSend;
  uint64_t least_unsettled_ = UINT64_MAX;
  int stall_count_ = 0;  // Passes in a row that have not lowered it.
  bool settled_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_PASS_SCHEDULE_H_
