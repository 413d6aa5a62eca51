#include "server/flags/http_flags.h"

#include <malloc.h>

#include <algorithm>
#include <cmath>

#include "base/byte_size.h"
#include "base/strings.h"
#include "server/flags/option_values.h"

namespace kvasir {
namespace {

// A request may have half of the budget, and a router needs a body twice.
constexpr size_t kLeastBodiesInBudget = 8;

}  // namespace

Status HttpFlags::Apply(bool has_keys, HttpServer::Options* http) const {
  http->has_keys = has_keys;
  if (cors_origin != "none") http->cors_origin = cors_origin;
  KV_ASSIGN_OR_RETURN(http->reply_keepalive, ParseReplyKeepalive(reply_keepalive));
  const size_t least = kLeastBodiesInBudget * http->max_body_bytes;
  http->memory_bytes = std::max(http->memory_bytes, least);
  if (request_memory.has_value()) {
    KV_ASSIGN_OR_RETURN(http->memory_bytes, ParseByteSize(*request_memory));
    if (http->memory_bytes < least) {
      return InvalidArgument("--request-memory {} is too little for bodies of {}; give at least {}",
                             *request_memory, ShownBytes(http->max_body_bytes),
                             SizeForAtLeast(least));
    }
  }
  return OkStatus();
}

StatusOr<std::chrono::milliseconds> ParseReplyKeepalive(std::string_view text) {
  if (text == "off") return std::chrono::milliseconds(0);
  const double seconds = ParseNumber<double>(text).value_or(0);
  if (seconds > 0 && seconds <= 86'400)
    return std::chrono::milliseconds(static_cast<int64_t>(std::ceil(seconds * 1000)));
  return InvalidArgument("must be off, or seconds above 0 and up to 86400, is {}", text);
}

// By default glibc gives each thread an arena, which reserves 64 MiB of address space and keeps what
// its thread has freed. Then every HTTP worker would keep the memory of its largest request. Blocks
// above the threshold go back to the system at once; glibc would raise it to 32 MiB by itself.
void ShareOneHeap() {
  mallopt(M_ARENA_MAX, 1);
  mallopt(M_MMAP_THRESHOLD, 4 << 20);
  mallopt(M_TRIM_THRESHOLD, 16 << 20);
}

}  // namespace kvasir
