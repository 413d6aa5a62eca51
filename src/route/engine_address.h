// EngineAddress: one entry of the router's list of engines. A value.
#ifndef KVASIR_ROUTE_ENGINE_ADDRESS_H_
#define KVASIR_ROUTE_ENGINE_ADDRESS_H_

#include <string>
#include <string_view>

#include "base/status.h"
#include "io/url.h"

namespace kvasir {

struct EngineAddress {
  Url url;
  std::string key;  // Sent in place of the client's; empty: the client's is passed on.
};

// Reads "URL" or "URL KEY". Errors are kInvalidArgument and do not contain the key.
StatusOr<EngineAddress> ParseEngineAddress(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_ENGINE_ADDRESS_H_
