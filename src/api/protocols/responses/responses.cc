#include "api/protocols/responses/responses.h"

#include "api/protocols/responses/reply.h"
#include "api/protocols/responses/schema.h"
#include "api/protocols/sse.h"

namespace kvasir {

constinit const Protocol kResponsesProtocol = {
    .read = ParseResponsesRequest,
    .make_writer = [](const Generation& generation) -> std::unique_ptr<ReplyWriter> {
      return std::make_unique<ResponsesReply>(generation);
    },
    .error_body = FormatResponsesError,
    .error_event = FormatResponsesErrorEvent,
    .framing = kNamedEvents,
    .lost_reply_events = FormatLostResponse,
};

}  // namespace kvasir
