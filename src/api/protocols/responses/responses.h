// OpenAI's Responses API.
#ifndef KVASIR_API_PROTOCOLS_RESPONSES_RESPONSES_H_
#define KVASIR_API_PROTOCOLS_RESPONSES_RESPONSES_H_

#include "api/protocols/protocol.h"

namespace kvasir {

extern const Protocol kResponsesProtocol;

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_RESPONSES_RESPONSES_H_
