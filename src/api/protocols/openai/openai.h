// OpenAI's chat completions.
#ifndef KVASIR_API_PROTOCOLS_OPENAI_OPENAI_H_
#define KVASIR_API_PROTOCOLS_OPENAI_OPENAI_H_

#include "api/protocols/protocol.h"

namespace kvasir {

extern const Protocol kOpenAiProtocol;

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_OPENAI_OPENAI_H_
