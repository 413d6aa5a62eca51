// ResponseHomes: which engine has written which response of OpenAI's Responses API.
//
// Some engines store responses, and a later request continues one by its id. At least the latest
// 100,000 ids are remembered. Thread: one at a time.
#ifndef KVASIR_ROUTE_RESPONSE_HOMES_H_
#define KVASIR_ROUTE_RESPONSE_HOMES_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>
#include <unordered_map>

namespace kvasir {

class ResponseHomes {
 public:
  void Add(std::string_view id, uint32_t engine);
  std::optional<uint32_t> Find(std::string_view id) const;

 private:
  // By the hash of an id. When `newer_` is full, it replaces `older_`.
  std::unordered_map<size_t, uint32_t> newer_;
  std::unordered_map<size_t, uint32_t> older_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_RESPONSE_HOMES_H_
