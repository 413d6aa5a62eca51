#include "api/protocols/messages/messages.h"

#include "api/messages_reply.h"

namespace kvasir {

const Protocol kMessagesProtocol = {
    .error_body = FormatMessagesError,
    .error_events = [](const ApiError& error) { return MessagesReply({}, {}).ErrorEvent(error); },
};

}  // namespace kvasir
