#include "sim/trace_table.h"

#include <absl/time/time.h>

#include <algorithm>
#include <cmath>

#include "base/strings.h"

namespace kvasir {
namespace {

constexpr std::string_view kCellDigits = "0123456789";

// Reads a quoted cell from the start of `line`, in which "" stands for one quote.
StatusOr<std::string> TakeQuoted(std::string_view& line) {
  std::string cell;
  while (true) {
    const size_t close = line.find('"', 1);
    if (close == line.npos) return InvalidArgument("a quote is not closed in this line");
    cell += line.substr(1, close - 1);
    line.remove_prefix(close + 1);
    if (!line.starts_with('"')) return cell;
    cell += '"';
  }
}

// "12,345,678" with the mark ",".
bool HasThousands(std::string_view cell, std::string_view mark) {
  size_t at = cell.find_first_not_of(kCellDigits);
  if (at == 0 || at > 3) return false;
  for (; at < cell.size(); at += mark.size() + 3) {
    const size_t end = std::min(cell.find_first_not_of(kCellDigits, at + mark.size()), cell.size());
    if (!cell.substr(at).starts_with(mark) || end != at + mark.size() + 3) return false;
  }
  return true;
}

std::optional<int64_t> ParseDate(const std::string& format, const std::string& text) {
  absl::Time time;
  if (format.empty() || !absl::ParseTime(format, text, &time, nullptr)) return std::nullopt;
  // %Y takes any number, such as the day of 16/11/23.
  if (time < absl::UnixEpoch() || time > absl::FromUnixSeconds(4'000'000'000)) return std::nullopt;
  return absl::ToUnixNanos(time);
}

}  // namespace

StatusOr<std::vector<std::string>> SplitRow(std::string_view line, char separator) {
  const std::string_view blanks = separator == '\t' ? " " : " \t";
  std::vector<std::string> cells;
  while (true) {
    line.remove_prefix(std::min(line.find_first_not_of(blanks), line.size()));
    std::string& cell = cells.emplace_back();
    if (line.starts_with('"')) {
      KV_ASSIGN_OR_RETURN(cell, TakeQuoted(line));
    }
    const size_t end = line.find(separator);
    cell += line.substr(0, end);
    cell.erase(cell.find_last_not_of(blanks) + 1);
    if (end == line.npos) return cells;
    line.remove_prefix(end + 1);
  }
}

StatusOr<std::optional<double>> CellNumber(std::string_view cell, char separator, bool is_count) {
  std::string text(cell);
  // The last two are no-break spaces.
  for (const std::string_view mark : {",", ".", " ", "'", "\xC2\xA0", "\xE2\x80\xAF"}) {
    if (!HasThousands(cell, mark)) continue;
    // Spreadsheets that separate cells by commas do not write decimal commas.
    const bool may_be_decimal = mark == "." || (mark == "," && separator != ',');
    const bool is_fraction = !is_count && mark == "." && separator != ';';
    if (may_be_decimal && (is_fraction || cell.front() == '0')) break;
    if (may_be_decimal) {
      return InvalidArgument(
          "{} is ambiguous; write it without separators, or with another number of decimals", cell);
    }
    std::erase_if(text, [](char c) { return kCellDigits.find(c) == kCellDigits.npos; });
  }
  std::replace(text.begin(), text.end(), ',', '.');
  if (text.starts_with('+')) text.erase(0, 1);
  const double value = ParseNumber<double>(text).value_or(NAN);
  return std::isfinite(value) ? std::optional(value) : std::nullopt;
}

std::optional<int64_t> TraceDates::Read(std::string_view text) {
  std::string date(text);
  const size_t comma = date.rfind(',');
  if (comma != date.npos && comma > date.find(':')) date[comma] = '.';
  if (const std::optional<int64_t> time = ParseDate(format_, date)) return time;
  const std::string order = day_first_ ? "%d/%m/%Y " : "%m/%d/%Y ";
  for (const std::string_view day : {"%Y-%m-%d ", "%Y-%m-%dT", "%Y/%m/%d ", "%d.%m.%Y ",
                                     "%d %b %Y ", "%d-%b-%Y ", "%b %d, %Y ", order.c_str()}) {
    for (const char* clock : {"%H:%M:%E*S", "%H:%M", "%I:%M:%E*S %p", "%I:%M %p"}) {
      for (const char* zone : {"", " %Ez", " UTC", " GMT"}) {
        const std::string format = fmt::format("{}{}{}", day, clock, zone);
        const std::optional<int64_t> time = ParseDate(format, date);
        if (!time.has_value()) continue;
        format_ = format;
        used_order_ = used_order_ || day == order;
        return time;
      }
    }
  }
  return std::nullopt;
}

}  // namespace kvasir
