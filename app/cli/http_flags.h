// HttpFlags: the options that a server and a router share: which web pages may use them, and how
// much memory their clients may occupy.
#ifndef KVASIR_APP_CLI_HTTP_FLAGS_H_
#define KVASIR_APP_CLI_HTTP_FLAGS_H_

#include <optional>
#include <string>

#include "base/status.h"
#include "cli/options.h"
#include "http/server.h"

namespace kvasir {

struct HttpFlags {
  std::string cors_origin = std::string(kLocalhostOrigins);
  std::optional<std::string> request_memory;

  // `group` is the heading in the help; empty for that of the other options.
  void Register(Options& options, const char* group);

  // Completes `http`, and makes the process's allocator keep to the budget. REQUIRES:
  // http->max_body_bytes is set.
  Status Apply(bool has_keys, HttpServer::Options* http) const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_HTTP_FLAGS_H_
