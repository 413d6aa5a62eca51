// The commands that read and merge records on a storage node or in Redis (docs/dev/RECORDS.md).
// Thread: that of the peer.
#ifndef KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_
#define KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_

#include <string>

#include "store/records/record.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

// The reply is the encoded record, or nothing.
RespPeer::Call FindRecordCall(RespPeer& peer, const std::string& name, bool is_tombstone);
// Whether a storage node of release 0.3.0 or earlier has replied, which has no records.
bool IsFromOldNode(const RespPeer::Call& call);

// As RecordTable::Merge, but Redis also takes a text that is covered. kUnimplemented: an old node.
StatusOr<TimeUs> MergeRecordAt(RespPeer& peer, const Record& record, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_COMMANDS_H_
