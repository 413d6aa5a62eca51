// Whether a store may hold responses of release 0.3.0, which are KV blocks that only their model finds.
//
// A multi-model server loads models to look for them, but only for 30 days, and only if the store
// was not empty when a later release first used it. Both functions note that first use, and return
// the Unix time at which the search ends. Thread: any for a directory, else that of `remote`.
#ifndef KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
#define KVASIR_STORE_RECORDS_OLD_BLOCKS_H_

#include <string>

#include "store/records/record_codec.h"
#include "store/records/remote_records.h"

namespace kvasir {

TimeUs OldBlocksUntil(const std::string& directory);
TimeUs OldBlocksUntil(RemoteRecords& remote, const RecordCodec& codec, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
