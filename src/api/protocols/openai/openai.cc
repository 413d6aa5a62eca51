#include "api/protocols/openai/openai.h"

#include "api/sse.h"

namespace kvasir {

const Protocol kOpenAiProtocol = {
    .error_body = FormatError,
    .error_events =
        [](const ApiError& error) { return SseEvent(FormatError(error)) + std::string(kSseDone); },
};

}  // namespace kvasir
