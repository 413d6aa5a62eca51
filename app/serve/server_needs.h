// What `kvasir serve` asks of its model and its memory plan. `kvasir inspect` plans with the defaults.
#ifndef KVASIR_APP_SERVE_SERVER_NEEDS_H_
#define KVASIR_APP_SERVE_SERVER_NEEDS_H_

#include <cstddef>

#include "cli/open_model.h"
#include "http/server.h"
#include "serve/scheduler_flags.h"

namespace kvasir {

// One request may have half of it, which is enough to decode a photograph of 48 million pixels.
inline constexpr size_t kRequestMemoryWithImagesBytes = size_t{512} << 20;

struct RequestMemory {
  size_t bytes = HttpServer::Options().memory_bytes;
  bool grows_for_images = true;
  bool has_parent = false;
};

OpenNeeds ServerNeeds(const SchedulerFlags& scheduler, const RequestMemory& requests,
                      bool has_stores);

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_SERVER_NEEDS_H_
