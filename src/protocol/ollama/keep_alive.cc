#include "protocol/ollama/keep_alive.h"

#include <algorithm>
#include <cmath>
#include <iterator>

#include "base/strings.h"

namespace kvasir {
namespace {

struct DurationUnit {
  std::string_view name;
  double us;
};
constexpr DurationUnit kDurationUnits[] = {{"ns", 1e-3}, {"us", 1},  {"\u00b5s", 1}, {"\u03bcs", 1},
                                           {"ms", 1e3},  {"s", 1e6}, {"m", 6e7},     {"h", 3.6e9}};

// The sum of numbers with units, in microseconds.
std::optional<double> SumOfDurations(std::string_view text) {
  constexpr std::string_view kDigits = "0123456789.";
  double us = 0;
  do {
    const std::string_view digits = text.substr(0, text.find_first_not_of(kDigits));
    text.remove_prefix(digits.size());
    const std::string_view name = text.substr(0, text.find_first_of(kDigits));
    text.remove_prefix(name.size());
    const std::optional<double> count = ParseNumber<double>(digits);
    const auto* const unit = std::ranges::find(kDurationUnits, name, &DurationUnit::name);
    if (!count.has_value() || unit == std::end(kDurationUnits)) return std::nullopt;
    us += *count * unit->us;
  } while (!text.empty());
  return us;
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
