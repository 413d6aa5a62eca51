// Renews the texts of a conversation without rewriting them, which would cost more with every turn.
//
// The table `turns` assigns texts to a row of `conversations`. A text expires at the later of its own
// time and that row's. RecordTable copies the later time into a text before it displaces or expires it.
// Thread: that of the database.
#ifndef KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_
#define KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_

#include <string>
#include <vector>

#include "base/clock.h"
#include "store/records/record_database.h"

namespace kvasir {

// As RecordTable::Renew. Where a conversation branches, it also writes the shorter one of the common
// part and the other branch. REQUIRES: within Transact; database.keeps_conversations().
Status RenewConversation(RecordDatabase& database, const std::vector<std::string>& names,
                         TimeUs expires_at, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_RENEWAL_H_
