#include "api/protocols/responses/responses.h"

#include "api/responses_reply.h"

namespace kvasir {

const Protocol kResponsesProtocol = {
    .error_body = FormatError,
    .error_events =
        [](const ApiError& error) { return ResponsesReply({}, {}, 0, {}).ErrorEvent(error); },
};

}  // namespace kvasir
