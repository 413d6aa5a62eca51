// The entries of "not_saved" in the reply to a prewarming request. Thread: any.
#ifndef KVASIR_API_CACHE_UNSAVED_PLACES_H_
#define KVASIR_API_CACHE_UNSAVED_PLACES_H_

#include <span>
#include <vector>

#include "protocol/explanation.h"
#include "request/store_skips.h"
#include "store/block_store.h"

namespace kvasir {

std::vector<UnsavedPlace> UnsavedPlaces(std::span<BlockStore* const> stores,
                                        const SaveFailures& failures);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_UNSAVED_PLACES_H_
