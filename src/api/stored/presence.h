// What the shelf's answers mean for a request that names a response. Thread: pure functions.
#ifndef KVASIR_API_STORED_PRESENCE_H_
#define KVASIR_API_STORED_PRESENCE_H_

#include <cstdint>
#include <string>

#include "store/records/record_keeper.h"

namespace kvasir {

enum class Presence : uint8_t {
  kFound,
  kErased,
  kInDoubt,  // A place that may have it has not answered.
  kMissing,
};

inline Presence PresenceOf(const RecordResult& lookup, const std::string& id) {
  const auto found = lookup.texts.find(id);
  if (found != lookup.texts.end())
    return found->second.empty() ? Presence::kErased : Presence::kFound;
  return lookup.failures.empty() ? Presence::kMissing : Presence::kInDoubt;
}

// Whether DELETE writes a tombstone. An erased response gets one again, because this may be a retry.
inline bool NeedsTombstone(Presence presence) { return presence != Presence::kMissing; }

// The status of GET, or of DELETE after its `erasure`.
inline int HttpStatusOf(Presence presence, const RecordResult& erasure = {}) {
  if (presence == Presence::kInDoubt || !erasure.failures.empty()) return 503;
  return presence == Presence::kFound ? 200 : 404;
}

}  // namespace kvasir

#endif  // KVASIR_API_STORED_PRESENCE_H_
