// A state of /v1/systemone is any JSON. This file decides whether it can be shown as a chat.
// Thread: pure functions.
#ifndef KVASIR_API_PROTOCOLS_DECISIONS_TRANSCRIPT_H_
#define KVASIR_API_PROTOCOLS_DECISIONS_TRANSCRIPT_H_

#include <optional>

#include "text/jinja/value.h"

namespace kvasir {

// Returns None if the items are messages with only the members that a chat shows. Returns nullopt if
// they must be shown as JSON. JSON cannot show images and files, so messages with those stay a chat,
// and the result is an object with their further members by path.
std::optional<jinja::Value> RestOfTranscript(const jinja::ValueList& items);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_DECISIONS_TRANSCRIPT_H_
