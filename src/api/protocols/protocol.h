// Protocol: what differs between the APIs that Kvasir speaks, as a value. Thread: any.
#ifndef KVASIR_API_PROTOCOLS_PROTOCOL_H_
#define KVASIR_API_PROTOCOLS_PROTOCOL_H_

#include <string>

#include "api/error.h"

namespace kvasir {

struct Protocol {
  // The JSON body of a reply with an error's status.
  std::string (*error_body)(const ApiError& error);
  // The bytes that end another server's stream with an error.
  std::string (*error_events)(const ApiError& error);
};

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_PROTOCOL_H_
