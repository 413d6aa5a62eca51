#include "route/response_homes.h"

#include <functional>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kRememberedResponses = 100'000;

}  // namespace

std::string_view FirstIdIn(std::string_view text) {
  constexpr std::string_view kName = "\"id\"";
  const size_t name = text.find(kName);
  if (name == std::string_view::npos) return {};
  const size_t open = text.find_first_not_of(": \t\r\n", name + kName.size());
  if (open == std::string_view::npos || text[open] != '"') return {};
  const size_t close = text.find('"', open + 1);
  if (close == std::string_view::npos) return {};
  return text.substr(open + 1, close - open - 1);
}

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
