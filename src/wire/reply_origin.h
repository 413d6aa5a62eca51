// ReplyOrigin: the id and the time of a streamed reply. A router chooses them, so that it can begin the
// stream while the model loads. A value.
#ifndef KVASIR_WIRE_REPLY_ORIGIN_H_
#define KVASIR_WIRE_REPLY_ORIGIN_H_

#include <cstdint>
#include <optional>
#include <string>

#include "http/parser.h"

namespace kvasir {

struct ReplyOrigin {
  uint64_t random = 0;  // The source of all ids in the reply.
  int64_t created = 0;  // Unix time.
};

ReplyOrigin NewReplyOrigin();
// The value of kReplyField.
std::string FormatReplyOrigin(const ReplyOrigin& origin);
// nullopt unless these are the headers of a router that has sent a valid one.
std::optional<ReplyOrigin> ReadReplyOrigin(const HttpHeaders& headers);

}  // namespace kvasir

#endif  // KVASIR_WIRE_REPLY_ORIGIN_H_
