// The tag of a server's setup: a short text that changes with its model names and with whether it
// checks keys.
//
// A router chooses a server and marks requests by what it has learned of both. A server may be
// restarted with another setup between two health checks. So every reply has the tag, the router
// sends it back with each request, and a server with another tag answers 421 and does nothing.
// Thread: pure functions.
#ifndef KVASIR_WIRE_SETUP_TAG_H_
#define KVASIR_WIRE_SETUP_TAG_H_

#include <span>
#include <string>
#include <string_view>

#include "wire/fields.h"

namespace kvasir {

std::string SetupTag(std::span<const std::string> model_names, bool checks_keys,
                     std::span<const std::string> prompts = {});

// Whether this is the tag of a server that checks no keys. False for an empty text.
bool IsTagOfOpenServer(std::string_view tag);

}  // namespace kvasir

#endif  // KVASIR_WIRE_SETUP_TAG_H_
