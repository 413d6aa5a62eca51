// KeyCounts: requests, tokens and reuse by the name of their key, for the metrics of a server or router.
//
// Invariant: each key has at most kMaxClients names of the form "KEY/CLIENT". Later clients are counted
//            under their key.
// Thread:    any.
#ifndef KVASIR_DOOR_KEY_COUNTS_H_
#define KVASIR_DOOR_KEY_COUNTS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/mutex.h"
#include "base/prometheus_text.h"
#include "wire/token_counts.h"

namespace kvasir {

class KeyCounts {
 public:
  static constexpr size_t kMaxClients = 200;

  // A request has ended with an HTTP status. Requests without a key have no name, and do not count.
  void Add(const std::string& name, int status, const TokenCounts& tokens) KV_EXCLUDES(mutex_);
  // The names of the metrics begin with `prefix`. The `listed` names are there before their first
  // request, or Prometheus would not see that one as an increase. With `only`, all names but that one
  // and those of its clients are left out.
  void AppendTo(std::string_view prefix, std::span<const std::string> listed,
                const std::optional<std::string>& only, PrometheusText* out) const
      KV_EXCLUDES(mutex_);

 private:
  struct Totals {
    uint64_t requests = 0;
    uint64_t refused = 0;
    uint64_t prompt_tokens = 0;
    uint64_t cached_tokens = 0;
    uint64_t generated_tokens = 0;
  };

  mutable Mutex mutex_;
  std::map<std::string, Totals> totals_ KV_GUARDED_BY(mutex_);
  std::map<std::string, size_t> client_counts_ KV_GUARDED_BY(mutex_);  // By key.
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEY_COUNTS_H_
