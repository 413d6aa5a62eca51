#include "cli/nearest_name.h"

#include <fmt/core.h>

#include "text/edit_distance.h"

namespace kvasir {

std::string NearestName(std::string_view typed, const std::vector<std::string>& known) {
  std::string nearest;
  int smallest = 1 + static_cast<int>(typed.size()) / 2;
  for (const std::string& name : known) {
    const int distance = EditDistance(typed, name);
    if (distance < smallest) {
      smallest = distance;
      nearest = name;
    }
  }
  return nearest;
}

std::string DidYouMean(std::string_view typed, const std::vector<std::string>& known) {
  const std::string nearest = NearestName(typed, known);
  return nearest.empty() ? std::string() : fmt::format("; did you mean {}?", nearest);
}

}  // namespace kvasir
