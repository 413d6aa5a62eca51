// HttpFlags: the options that a server and a router share: which web pages may use them, and how
// much memory their clients may occupy.
#ifndef KVASIR_SERVER_FLAGS_HTTP_FLAGS_H_
#define KVASIR_SERVER_FLAGS_HTTP_FLAGS_H_

#include <optional>
#include <string>

#include "base/status.h"
#include "http/server.h"

namespace kvasir {

struct HttpFlags {
  std::string cors_origin = std::string(kLocalhostOrigins);
  std::optional<std::string> request_memory;

  // Completes `http`. REQUIRES: http->max_body_bytes is set.
  Status Apply(bool has_keys, HttpServer::Options* http) const;
};

// Makes the process's allocator keep to the budget of --request-memory.
void ShareOneHeap();

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_HTTP_FLAGS_H_
