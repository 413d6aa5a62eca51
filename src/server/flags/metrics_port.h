// MetricsPort: the option --metrics-port, and the HTTP server behind it, which asks for no key.
#ifndef KVASIR_SERVER_FLAGS_METRICS_PORT_H_
#define KVASIR_SERVER_FLAGS_METRICS_PORT_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "http/server.h"
#include "io/file_watch.h"

namespace kvasir {

struct MetricsPort {
  // Passes the text of the metrics to `done`, now or later, on any thread.
  using Source = std::function<void(std::function<void(std::string text)> done)>;

  std::optional<uint32_t> port;

  // Starts a server for GET /metrics and `routes`, which `files` must outlive. nullptr: the option is
  // not given.
  StatusOr<std::unique_ptr<HttpServer>> Serve(const std::string& host, const FileWatch& files,
                                              Source source,
                                              std::vector<HttpRoute> routes = {}) const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_METRICS_PORT_H_
