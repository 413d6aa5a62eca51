// Which reason a reply gives if a store was skipped for several. Thread: pure function.
#ifndef KVASIR_REQUEST_REPORTED_SKIP_H_
#define KVASIR_REQUEST_REPORTED_SKIP_H_

#include <algorithm>

#include "request/store_skips.h"

namespace kvasir {

// Damage goes before all other reasons, and trouble before the reasons of a healthy store.
// Otherwise the earlier reason stands, because it may have caused the later one.
constexpr StoreSkip ReportedSkip(StoreSkip earlier, StoreSkip later) {
  if (later == StoreSkip::kLoadFailed) return later;
  return earlier <= StoreSkip::kComputingFaster ? std::max(earlier, later) : earlier;
}

}  // namespace kvasir

#endif  // KVASIR_REQUEST_REPORTED_SKIP_H_
