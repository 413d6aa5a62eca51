#include "protocol/ollama/keep_alive.h"

#include <absl/time/time.h>

#include <cmath>

#include "base/strings.h"

namespace kvasir {
namespace {

// In microseconds. Abseil reads Go's durations, except for the two spellings of "us" with a mu.
std::optional<double> SumOfDurations(std::string_view text) {
  const std::string ascii = ReplaceAll(ReplaceAll(text, "\u00b5", "u"), "\u03bc", "u");
  absl::Duration sum;
  if (!absl::ParseDuration(ascii, &sum)) return std::nullopt;
  return absl::ToDoubleMicroseconds(sum);
}

}  // namespace

std::optional<TimeUs> ParseKeepAlive(std::string_view text) {
  constexpr double kCenturyUs = 100 * 365 * 86'400e6;
  const bool is_negative = text.starts_with('-');
  if (is_negative || text.starts_with('+')) text.remove_prefix(1);
  const std::optional<double> seconds = ParseNumber<double>(text);
  const std::optional<double> us = seconds.has_value() ? *seconds * 1e6 : SumOfDurations(text);
  if (!us.has_value() || std::isnan(*us) || *us < 0) return std::nullopt;
  return (is_negative && *us > 0) || *us > kCenturyUs ? kNever : static_cast<TimeUs>(*us);
}

}  // namespace kvasir
