// Anthropic's Messages API.
#ifndef KVASIR_API_PROTOCOLS_MESSAGES_MESSAGES_H_
#define KVASIR_API_PROTOCOLS_MESSAGES_MESSAGES_H_

#include "api/protocols/protocol.h"

namespace kvasir {

extern const Protocol kMessagesProtocol;

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_MESSAGES_MESSAGES_H_
