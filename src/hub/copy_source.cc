#include "hub/copy_source.h"

#include <fmt/core.h>

#include <algorithm>
#include <array>
#include <cinttypes>
#include <cstdio>
#include <sstream>
#include <string_view>

namespace kvasir {
namespace {

constexpr std::array<std::string_view, 4> kCopyStateNames = {"unknown", "new", "ran", "failed"};

}  // namespace

std::optional<CopySource> CopySource::Parse(const std::string& line) {
  constexpr size_t kWordSize = 16, kVersionSize = 2 * kWordSize + 1;
  const size_t slash = line.find('/');
  if (slash == std::string::npos || slash <= kVersionSize) return std::nullopt;
  std::string rest = line.substr(kVersionSize + 1, slash - kVersionSize - 1);
  std::erase(rest, ' ');
  const size_t end = std::min(rest.find('@'), rest.size());
  CopySource source = {line.substr(0, kVersionSize), rest.substr(0, end), line.substr(slash)};
  int times_size = 0;
  source.has_times = std::sscanf(rest.c_str() + end, "@%" SCNd64 "@%" SCNd64 "@%n",
                                 &source.first_ns, &source.noted_ns, &times_size) == 2;
  if (times_size == 0) return source;
  std::istringstream words(rest.substr(end + times_size));
  for (std::string word; std::getline(words, word, ',');) {
    const auto name = std::ranges::find(kCopyStateNames, word);
    if (name != kCopyStateNames.end())
      source.state = static_cast<State>(name - kCopyStateNames.begin());
    if (word == "kept") source.is_kept = true;
    if (word.size() == kWordSize) source.earlier.push_back(word);
  }
  return source;
}

std::string CopySource::Line() const {
  const bool has_state = state != State::kUnknown || is_kept;
  std::string facts = content;
  if (has_times || has_state) facts += fmt::format("@{}@{}", first_ns, noted_ns);
  if (has_state) {
    facts.append("@").append(kCopyStateNames[static_cast<size_t>(state)]);
    if (is_kept) facts += ",kept";
    for (const std::string& one : earlier) facts.append(",").append(one);
  }
  return fmt::format("{} {}{}{}", version, facts, facts.empty() ? "" : " ", folder);
}

}  // namespace kvasir
