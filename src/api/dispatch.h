// Connects the table of routes (door/routes.h) with the handlers (handlers.h). Thread: any.
#ifndef KVASIR_API_DISPATCH_H_
#define KVASIR_API_DISPATCH_H_

#include <optional>
#include <vector>

#include "api/call.h"
#include "api/service.h"
#include "http/server.h"

namespace kvasir {

// The table for an HttpServer, which `service` must outlive. Each handler runs after the checks that
// the traits of its route ask for.
std::vector<HttpRoute> HttpRoutesOf(ApiService& service);

// Replaces the defaults of a call that names no model by the named prompt or adapter that its history
// keeps. REQUIRES: it has a history with a `kept_model`.
std::optional<ApiError> ChooseKeptModel(ApiCall* call);

}  // namespace kvasir

#endif  // KVASIR_API_DISPATCH_H_
