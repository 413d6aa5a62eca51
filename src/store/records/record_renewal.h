// Postpones the expiry of all stored responses of a conversation, as each new turn must.
//
// Updating every response would cost more with every turn. So the SQLite table `turns` assigns
// responses to a row of the table `conversations`, and a renewal updates only that row. A response
// expires at the later of its own time and that row's. RecordTable copies the later time into the
// response before it decides to evict or expire it.
// Thread: that of the database.
#ifndef KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_
#define KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_

#include <string>
#include <vector>

#include "base/clock.h"
#include "store/records/record_database.h"

namespace kvasir {

// Postpones the expiry of the responses with these names (Record::name) to `expires_at`. It skips
// those that are missing, have expired by `now`, or expire later anyway.
// If a client has continued from an earlier turn, the conversation has two branches, and must be
// split. That rewrites either the common turns or those of the other branch, whichever are fewer.
// REQUIRES: within Transact; database.keeps_conversations().
Status RenewConversation(RecordDatabase& database, const std::vector<std::string>& names,
                         TimeUs expires_at, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_
