#include "api/protocols/openai/openai.h"

#include "api/protocols/openai/choices_writer.h"
#include "api/protocols/openai/schema.h"
#include "api/protocols/sse.h"

namespace kvasir {

constinit const Protocol kOpenAiProtocol = {
    .read = ParseChatRequest,
    .make_writer = [](const Generation& generation) -> std::unique_ptr<ReplyWriter> {
      return std::make_unique<ChoicesWriter>(generation, /*chat=*/true);
    },
    .error_body = FormatError,
    .error_event = [](const ApiError& error, uint64_t /*sent*/) { return FormatError(error); },
    .framing = kDataEvents,
};

}  // namespace kvasir
