#include "api/cache/unsaved_places.h"

#include <cstddef>
#include <string>
#include <utility>

namespace kvasir {
namespace {

// Empty if the store has saved everything.
std::string WhyNotSaved(const BlockStore& store, SaveFailure failure) {
  if (store.is_read_only()) return "this server only reads it";
  if (failure == SaveFailure::kNone) return "";
  if (failure == SaveFailure::kCleared)
    return "a clear came during this request; repeat the request";
  if (std::string problem = store.problem(); !problem.empty()) return problem;
  if (failure == SaveFailure::kLate) return "it is still at work; repeat the request";
  if (failure == SaveFailure::kEvicted) return "it was too slow, so blocks were evicted unsaved";
  if (failure == SaveFailure::kNoAnswer) return "it has not said which blocks it lacks";
  return "it has dropped blocks, because it is full or slow, or a clear of this KV is pending";
}

}  // namespace

std::vector<UnsavedPlace> UnsavedPlaces(std::span<BlockStore* const> stores,
                                        const SaveFailures& failures) {
  std::vector<UnsavedPlace> places;
  for (const BlockStore* store : stores) {
    const auto kind = static_cast<size_t>(store->kind());
    std::string reason = WhyNotSaved(*store, failures[kind]);
    if (reason.empty()) continue;
    places.push_back({std::string(kStoreKindNames[kind]), store->address(), std::move(reason)});
  }
  return places;
}

}  // namespace kvasir
