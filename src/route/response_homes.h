// ResponseHomes: which engine has written which response of OpenAI's Responses API.
//
// Some engines store responses, and a later request continues one by its id. The 100,000 ids that
// were used last are remembered. Thread: one at a time.
#ifndef KVASIR_ROUTE_RESPONSE_HOMES_H_
#define KVASIR_ROUTE_RESPONSE_HOMES_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "base/lru_cache.h"

namespace kvasir {

class ResponseHomes {
 public:
  void Add(std::string_view id, uint32_t engine) { homes_.Put(Hash()(id), engine); }
  std::optional<uint32_t> Find(std::string_view id) {
    const uint32_t* home = id.empty() ? nullptr : homes_.Find(Hash()(id));
    return home != nullptr ? std::optional(*home) : std::nullopt;
  }

 private:
  using Hash = std::hash<std::string_view>;
  LruCache<size_t, uint32_t> homes_{/*max_count=*/100'000};
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_RESPONSE_HOMES_H_
