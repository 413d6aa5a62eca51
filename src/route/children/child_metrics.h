// The metrics of the servers that a ModelHost runs. Asking for them wakes no model.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_CHILDREN_CHILD_METRICS_H_
#define KVASIR_ROUTE_CHILDREN_CHILD_METRICS_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "route/children/model_host.h"
#include "route/fleet.h"

namespace kvasir {

// Calls `done` with the metrics of all servers that are ready, each sample with the label "model".
// With `only`, they are those of one server, without the label. Counts by key are left out, because
// the router has its own.
void ReadChildMetrics(const ModelHost& host, Fleet& fleet, std::optional<uint32_t> only,
                      const std::function<void(std::string text)>& done);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHILDREN_CHILD_METRICS_H_
