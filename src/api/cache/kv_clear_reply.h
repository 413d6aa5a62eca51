// The reply to POST /v1/kv/clear, which says truthfully where saved KV may be left.
// Thread: the exchange's strand.
#ifndef KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
#define KVASIR_API_CACHE_KV_CLEAR_REPLY_H_

#include <cstdint>
#include <future>
#include <memory>
#include <optional>
#include <vector>

#include "api/call.h"
#include "base/json.h"
#include "store/kv_erasure.h"

namespace kvasir {

// The erasure of a named prompt's converted texts.
struct TextErasure {
  std::string folder;
  std::shared_future<Status> result;
  TimeUs gives_up_at = 0;  // On the engine's clock.
};

struct KvClearing {
  KvClearOrder order;
  std::string key;                   // As in KvClearRequest.
  bool key_works = false;            // Its account had a working key when the clear began.
  uint64_t blocks = 0;               // Removed from the KV memory.
  std::optional<KvErasure> erasure;  // Set once the memory is cleared.
  std::optional<TextErasure> texts;
};

// The entries of "not_reached" for these places.
Json PlacesAsJson(const std::vector<KvErasure::Place>& places);
// That for converted texts which could not be erased.
Json PlaceOfTexts(const std::string& folder, const Status& failure);

// Replies when the erasure has ended, with the names of the stores that have not confirmed it.
// `with_responses` are the places that may still have responses.
void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                      const Json& with_responses);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
