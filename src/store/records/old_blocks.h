// Whether a folder of KV may still hold stored responses of release 0.3.0.
//
// That release saved responses as KV blocks, which can be found only after loading their model. So
// a server with several models loads them to look for an unknown response. It does that only if the
// folder had blocks when a later release first used it, and only for the 30 days until those
// responses expire.
// Thread: any.
#ifndef KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
#define KVASIR_STORE_RECORDS_OLD_BLOCKS_H_

#include <string>

#include "base/clock.h"

namespace kvasir {

// Returns the Unix time until which the folder may hold such responses; 0 if it never had any. The
// first call for a folder checks whether it has blocks, and records the result there.
TimeUs OldBlocksUntil(const std::string& directory);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
