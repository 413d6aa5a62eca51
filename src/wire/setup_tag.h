// The setup tag: a short text that changes with a server's model names, with its named prompts, and with
// whether it checks API keys. It travels in the header kSetupField.
//
// A router relies on these facts to choose a server, and to keep its clients' KV apart (client_mark.h).
// But a server may be restarted with another setup between two health checks. So every reply has the
// tag, and the router sends it back with each request. A server with another tag answers 421 and does
// nothing.
// Thread: pure functions.
#ifndef KVASIR_WIRE_SETUP_TAG_H_
#define KVASIR_WIRE_SETUP_TAG_H_

#include <span>
#include <string>
#include <string_view>

#include "http/parser.h"
#include "wire/fields.h"

namespace kvasir {

// No server has this tag. A router sends it while it knows nothing of a server's setup, so that a Kvasir
// server answers 421 with its real tag.
inline constexpr const char* kUnknownSetupTag = "unknown";

// Returns a server's tag. `prompts` has a text for each named prompt, from
// NamedPrompts::NamesForTag. The tag also depends on the order of both lists.
std::string SetupTag(std::span<const std::string> model_names, bool checks_keys,
                     std::span<const std::string> prompts = {});

// Returns the tag in a reply's headers, or an empty string.
std::string SetupTagIn(const HttpHeaders& headers);

// Whether this is the tag of a server that checks no keys. False for an empty text.
bool IsTagOfOpenServer(std::string_view tag);

}  // namespace kvasir

#endif  // KVASIR_WIRE_SETUP_TAG_H_
