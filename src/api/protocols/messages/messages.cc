#include "api/protocols/messages/messages.h"

#include "api/protocols/messages/reply.h"
#include "api/protocols/messages/schema.h"
#include "api/protocols/sse.h"

namespace kvasir {

constinit const Protocol kMessagesProtocol = {
    .read = ParseMessagesRequest,
    .make_writer = [](const Generation& generation) -> std::unique_ptr<ReplyWriter> {
      return std::make_unique<MessagesReply>(generation);
    },
    .error_body = FormatMessagesError,
    .error_event = [](const ApiError& error,
                      uint64_t /*sent*/) { return FormatMessagesError(error); },
    .framing = kNamedEvents,
};

}  // namespace kvasir
