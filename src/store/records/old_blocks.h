// Whether a folder of KV may hold responses of release 0.3.0, which are blocks that only their model finds.
//
// A multi-model server loads models to look for them, but only for 30 days, and only if the folder
// was not empty when a later release first used it. Thread: any.
#ifndef KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
#define KVASIR_STORE_RECORDS_OLD_BLOCKS_H_

#include <string>

#include "base/clock.h"

namespace kvasir {

// Notes that first use, and returns the Unix time at which the search ends.
TimeUs OldBlocksUntil(const std::string& directory);

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_OLD_BLOCKS_H_
