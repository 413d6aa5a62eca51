#include "route/response_homes.h"

#include <functional>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kRememberedResponses = 100'000;

}  // namespace

void ResponseHomes::Add(std::string_view id, uint32_t engine) {
  if (newer_.size() >= kRememberedResponses) older_ = std::exchange(newer_, {});
  newer_[std::hash<std::string_view>()(id)] = engine;
}

std::optional<uint32_t> ResponseHomes::Find(std::string_view id) const {
  if (id.empty()) return std::nullopt;
  for (const auto* homes : {&newer_, &older_}) {
    const auto found = homes->find(std::hash<std::string_view>()(id));
    if (found != homes->end()) return found->second;
  }
  return std::nullopt;
}

}  // namespace kvasir
