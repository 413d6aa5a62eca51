#include "store/records/record.h"

#include <fmt/core.h>

#include <algorithm>
#include <charconv>
#include <chrono>

namespace kvasir {

std::string Record::Encode() const {
  return fmt::format("KVREC1 {} {} {} {} {} {} {}\n", name, scope, owner, account, stamp,
                     expires_at, is_tombstone() ? "tombstone" : "text") +
         sealed;
}

std::optional<Record> Record::Decode(std::string_view bytes) {
  const size_t end = bytes.find('\n');
  if (end == std::string_view::npos) return std::nullopt;
  std::string_view line = bytes.substr(0, end);
  const auto next = [&line] {
    const std::string_view word = line.substr(0, line.find(' '));
    line.remove_prefix(std::min(word.size() + 1, line.size()));
    return word;
  };
  if (next() != "KVREC1") return std::nullopt;
  Record record;
  for (std::string* field : {&record.name, &record.scope, &record.owner, &record.account}) {
    *field = next();
    if (field->size() != kRecordNameDigits ||
        field->find_first_not_of("0123456789abcdef") != std::string::npos) {
      return std::nullopt;
    }
  }
  for (TimeUs* field : {&record.stamp, &record.expires_at}) {
    *field = ParseRecordTime(next()).value_or(-1);
    if (*field < 0) return std::nullopt;
  }
  record.sealed = bytes.substr(end + 1);
  if (line != (record.is_tombstone() ? "tombstone" : "text")) return std::nullopt;
  return record;
}

TimeUs UnixTimeUs() {
  return std::chrono::system_clock::now().time_since_epoch() / std::chrono::microseconds(1);
}

std::optional<TimeUs> ParseRecordTime(std::string_view digits) {
  TimeUs time = 0;
  const char* const end = digits.data() + digits.size();
  const auto [stop, error] = std::from_chars(digits.data(), end, time);
  if (error != std::errc() || stop != end || time < 0 || time > kNever / 2) return std::nullopt;
  return time;
}

}  // namespace kvasir
