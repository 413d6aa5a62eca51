// PassSchedule: when a storage node makes its next repair pass through its blocks (pass.h), and in
// which mode.
//
// A pass follows each change of the cluster's *map*, which is its list of nodes. Passes are
// repeated until every block is on the nodes that should keep it, or until they make no more
// progress. A last one then deletes the surplus copies.
// Thread: one. There is no I/O here, and the time is an argument, on the steady clock.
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
  // The delay from a change to the next pass. In it, servers learn the new map, and send their
  // unfinished erasures to the new nodes, so that the pass does not spread erased blocks.
  static constexpr TimeUs kAfterChangeUs = 2'000'000;
  // A node that has vanished from the map may only be restarting. For this long, passes only count
  // the missing copies (Pass::Mode::kCount), unless this node is leaving.
  static constexpr TimeUs kGraceUs = 15'000'000;
  // Further changes, as from a node in a crash loop, postpone repair by no more than this.
  static constexpr TimeUs kMaxDelayUs = 30'000'000;
  // The interval of passes when nothing changes. They find the copies that servers have failed to
  // write.
  static constexpr TimeUs kAuditUs = 3'600'000'000;

  // The result of a pass.
  struct Outcome {
    uint64_t unsettled = 0;    // Blocks that are not yet on all nodes that should keep them.
    bool has_sent = false;     // It has sent copies.
    bool has_surplus = false;  // This node has copies that it may delete.
    bool has_failed = false;   // Another node has failed to answer.
  };

  // Call it with each new map. No pass is due before the first NoteMap or NoteChange.
  void NoteMap(const StoreMap& map, TimeUs now);
  // A node has restarted or answers again, and may lack something.
  void NoteChange(TimeUs now);
  // The mode of the pass that is due now; nullopt if none is. `drains`: this node is leaving the
  // cluster.
  std::optional<Pass::Mode> Due(bool drains, TimeUs now) const;
  // Call it after a whole pass, with the mode from Due. A pass that was broken off stays due.
  void NotePass(Pass::Mode mode, const Outcome& outcome, TimeUs now);

  // Whether more passes would change nothing.
  bool settled() const { return settled_; }
  // Whether kMaxDelayUs have passed since the first change that is not repaired yet.
  bool IsOverdue(TimeUs now) const { return now >= overdue_at_; }
  TimeUs due_at() const { return due_at_; }  // kNever before the first change.

 private:
  // By address, until when a vanished node is expected back; kNever while it is in the map.
  std::map<std::string, TimeUs> awaited_until_;
  TimeUs grace_until_ = 0;      // Until then, passes only count.
  TimeUs overdue_at_ = kNever;  // kNever while no change waits for its repair.
  TimeUs due_at_ = kNever;
  Pass::Mode mode_ = Pass::Mode::kSend;    // That of the next pass after `grace_until_`.
  uint64_t least_unsettled_ = UINT64_MAX;  // The lowest Outcome::unsettled since the last change.
  int stall_count_ = 0;  // Passes in a row that have not lowered `least_unsettled_`.
  bool settled_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_PASS_SCHEDULE_H_
