// How the router's engines differ from each other, for its log and its page.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_DIFFERENCES_H_
#define KVASIR_ROUTE_DIFFERENCES_H_

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/json.h"
#include "route/fleet.h"

namespace kvasir {

// A sentence for each way in which `engine` would answer differently from another of `engines` with
// one of its model names, or could not share KV with it. Only Kvasir servers tell enough for that.
std::vector<std::string> DifferencesOf(Fleet& fleet, uint32_t engine,
                                       std::span<const uint32_t> engines);

// The reply to GET /servers: the models, stores and differences of each of these engines.
Json DescribeEngines(Fleet& fleet, std::span<const uint32_t> engines);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_DIFFERENCES_H_
