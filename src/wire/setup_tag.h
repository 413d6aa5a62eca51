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

#include "http/parser.h"
#include "wire/fields.h"

namespace kvasir {

// No server has this tag.
inline constexpr const char* kUnknownSetupTag = "unknown";

std::string SetupTag(std::span<const std::string> model_names, bool checks_keys,
                     std::span<const std::string> prompts = {});

// The tag of a reply; empty if it has none.
std::string SetupTagIn(const HttpHeaders& headers);

// Whether this is the tag of a server that checks no keys. False for an empty text.
bool IsTagOfOpenServer(std::string_view tag);

}  // namespace kvasir

#endif  // KVASIR_WIRE_SETUP_TAG_H_
