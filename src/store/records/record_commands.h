// The commands that read and merge records on a storage node or in Redis (docs/dev/RECORDS.md).
// Thread: that of the peer.
#ifndef KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_
#define KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_

#include <string>
#include <vector>

#include "store/records/record.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

// The reply is the encoded record, or nothing.
RespPeer::Call FindRecordCall(RespPeer& peer, const std::string& name, bool is_tombstone);

// kFailedPrecondition: Redis does not confirm that it neither evicts keys nor forgets them at a
// restart. Other errors: it has not answered. Nodes are not asked, because they keep texts on disk.
Status CheckKeepsTexts(RespPeer& peer);

// As RecordTable::Merge, but Redis also takes a text that is covered, and overwrites one only with
// `replaces`. kAborted: the node is draining. kFailedPrecondition: the node refuses the record, for
// example because it is full. REQUIRES: Redis gets a text.
StatusOr<TimeUs> MergeRecordAt(RespPeer& peer, const Record& record, TimeUs now,
                               bool replaces = false);
// As RecordTable::Renew.
Status RenewRecordsAt(RespPeer& peer, const std::vector<std::string>& names, TimeUs expires_at,
                      TimeUs now);

// Writes a tombstone to one member, and deletes its texts there, in steps that are each short.
class RemoteSweep {
 public:
  // Returns true while more steps are needed.
  bool Step(RespPeer& peer, const Record& tombstone, TimeUs now);

  const Status& status() const { return status_; }  // These two as from MergeRecordAt.
  TimeUs survivor() const { return survivor_; }

 private:
  StatusOr<bool> StepAtNode(RespPeer& peer, const Record& tombstone, TimeUs now);
  StatusOr<bool> StepInRedis(RespPeer& peer, const Record& tombstone, TimeUs now);
  Status ScanPage(RespPeer& peer, const Record& clear, TimeUs now);

  bool has_begun_ = false;
  bool has_ended_ = false;
  Status status_;
  TimeUs survivor_ = 0;
  std::vector<ServerAddress> masters_;  // Those that are left; `cursor_` is that of the last.
  std::string cursor_ = "0";
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_
