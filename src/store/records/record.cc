#include "store/records/record.h"

#include <fmt/core.h>

#include <algorithm>

#include "base/strings.h"

namespace kvasir {

namespace {

constexpr std::string_view kNameDigits = "0123456789abcdef";

bool IsRecordName(std::string_view name) {
  return name.size() == kRecordNameDigits && name.find_first_not_of(kNameDigits) == name.npos;
}

// The exclusive or, which needs no key.
std::string CombinedName(std::string name, const std::string& other) {
  for (size_t i = 0; i < name.size(); ++i) {
    name[i] = kNameDigits[(kNameDigits.find(name[i]) ^ kNameDigits.find(other[i])) % 16];
  }
  return name;
}

}  // namespace

std::vector<std::string> Record::ClearNames() const {
  if (!IsRecordName(model) || !IsRecordName(scope) || !IsRecordName(owner)) return {scope, owner};
  return {scope, owner, CombinedName(scope, model), CombinedName(owner, model)};
}

std::vector<std::string> Record::TombstoneNames() const {
  std::vector<std::string> names = ClearNames();
  names.insert(names.begin(), name);
  return names;
}

std::string Record::cleared() const {
  const std::vector<std::string> names = ClearNames();
  return name == names.back() ? owner : name == names[names.size() - 2] ? scope : "";
}

bool Record::Covers(const Record& text) const {
  return name == text.name ||
         (text.stamp <= stamp && std::ranges::count(text.ClearNames(), name) > 0);
}

std::string Record::Encode() const {
  return fmt::format("KVREC1 {} {} {} {} {} {} {}{}{}\n", name, scope, owner, account, stamp,
                     expires_at, is_tombstone() ? "tombstone" : "text", model.empty() ? "" : " ",
                     model) +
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
  Record record;
  if (next() != "KVREC1") return std::nullopt;
  for (std::string* field : {&record.name, &record.scope, &record.owner, &record.account}) {
    *field = next();
    if (!IsRecordName(*field)) return std::nullopt;
  }
  for (TimeUs* field : {&record.stamp, &record.expires_at}) {
    *field = ParseRecordTime(next()).value_or(-1);
    if (*field < 0) return std::nullopt;
  }
  record.sealed = bytes.substr(end + 1);
  if (next() != (record.is_tombstone() ? "tombstone" : "text")) return std::nullopt;
  if (!line.empty() && !IsRecordName(line)) return std::nullopt;
  record.model = line;
  return record;
}

void KeepLatest(const Record& tombstone, RecordsByName* tombstones) {
  Record& held = (*tombstones)[tombstone.name];
  if (held.stamp <= tombstone.stamp) held = tombstone;
}

bool IsErased(const Record& text, const RecordsByName& tombstones) {
  return std::ranges::any_of(text.TombstoneNames(), [&](const std::string& name) {
    return tombstones.contains(name) && tombstones.at(name).Covers(text);
  });
}

std::optional<TimeUs> ParseRecordTime(std::string_view digits) {
  const TimeUs time = ParseNumber<TimeUs>(digits).value_or(-1);
  if (time < 0 || time > kNever / 2) return std::nullopt;
  return time;
}

}  // namespace kvasir
