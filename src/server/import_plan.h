// Turns the arguments of `kvasir import` into an ImportPlan. Thread: the one that runs the import.
#ifndef KVASIR_SERVER_IMPORT_PLAN_H_
#define KVASIR_SERVER_IMPORT_PLAN_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "server/store_opener.h"
#include "store/import/response_import.h"

namespace kvasir {

// A source is a folder or the URL of a Redis. The target is the place that a server with these options
// uses. Refuses memory as the target, the target as a source, and with `removes`, a folder in use.
StatusOr<ImportPlan> PlanImport(StoreOpener& stores, const std::vector<std::string>& sources,
                                bool removes);

}  // namespace kvasir

#endif  // KVASIR_SERVER_IMPORT_PLAN_H_
