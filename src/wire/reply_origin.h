// ReplyOrigin: the seed of a streamed reply's ids, and its time of creation.
//
// A router may have to begin a stream while the server still loads the model. So the router chooses
// both and sends them to the server, whose events then match those that the client already has.
// Thread: a value.
#ifndef KVASIR_WIRE_REPLY_ORIGIN_H_
#define KVASIR_WIRE_REPLY_ORIGIN_H_

#include <cstdint>
#include <optional>
#include <string>

#include "http/parser.h"

namespace kvasir {

struct ReplyOrigin {
  uint64_t random = 0;  // All ids in the reply are derived from this number.
  int64_t created = 0;  // Unix time in seconds.
};

// Returns a new random number, with the present time.
ReplyOrigin NewReplyOrigin();
// Returns the value of the header kReplyField (fields.h).
std::string FormatReplyOrigin(const ReplyOrigin& origin);
// Reads that header. Returns nullopt if it is missing or invalid, or if the request is not a router's.
std::optional<ReplyOrigin> ReadReplyOrigin(const HttpHeaders& headers);

}  // namespace kvasir

#endif  // KVASIR_WIRE_REPLY_ORIGIN_H_
