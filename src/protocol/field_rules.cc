#include "protocol/field_rules.h"

#include <algorithm>
#include <map>
#include <utility>

#include "base/check.h"
#include "base/strings.h"
#include "protocol/field_table.h"

namespace kvasir {
namespace {

FieldRefusal ParseRefusal(std::string_view field, std::string_view what) {
  FieldRefusal refusal;
  refusal.path = field.substr(0, field.find_first_of("!="));
  refusal.what = what;
  KV_CHECK(refusal.path.find_first_of("<*") == std::string::npos);
  if (refusal.path == field) return refusal;
  refusal.values_pass = field[refusal.path.size()] == '!';
  for (const std::string_view value : SplitWords(field.substr(field.find('=') + 1), ",")) {
    refusal.values.emplace_back(value);
  }
  return refusal;
}

}  // namespace

bool FieldRefusal::Refuses(const jinja::Value& value) const {
  if (values.empty()) return IsTruthy(value);
  if (value.is(jinja::Kind::kSequence)) {
    return std::ranges::any_of(value.items(),
                               [this](const jinja::Value& item) { return Refuses(item); });
  }
  if (value.is(jinja::Kind::kString) && !value.view().empty()) {
    return (std::ranges::count(values, value.view()) > 0) != values_pass;
  }
  if (value.is(jinja::Kind::kInt) || value.is(jinja::Kind::kFloat)) {
    return (std::ranges::count(values, fmt::format("{}", value.as_double())) > 0) != values_pass;
  }
  // Here null is an item of an array, and does not stand for an absent field.
  return values_pass && (IsTruthy(value) || value.is(jinja::Kind::kNone));
}

const FieldRules& FieldRules::Of(std::string_view kind) {
  static const std::map<std::string_view, FieldRules> kByKind = [] {
    std::map<std::string_view, FieldRules> by_kind;
    std::vector<std::string_view> kinds;
    std::string_view decision;
    for (const std::string_view line : SplitWords(kFieldTable, "\n")) {
      if (line.starts_with('[')) {
        kinds = SplitWords(line.substr(1, line.size() - 2), " ");
      } else if (line.starts_with(' ')) {
        for (const std::string_view each : kinds) by_kind[each].Add(decision, line);
      } else {
        decision = line;
      }
    }
    return by_kind;
  }();
  const auto found = kByKind.find(kind);
  KV_CHECK(found != kByKind.end());
  return found->second;
}

void FieldRules::Add(std::string_view decision, std::string_view line) {
  if (decision == "read" || decision == "reader refuses") return;
  const bool refused = decision.starts_with("refused: ");
  KV_CHECK(refused || decision.starts_with("harmless: "));
  const std::string_view reason = decision.substr(decision.find(' ') + 1);
  std::string start;
  for (const std::string_view word : SplitWords(line, " ")) {
    if (word.ends_with(':')) {
      start = word;
      start.back() = '.';
    } else if (refused) {
      refusals_.push_back(ParseRefusal(start + std::string(word), reason));
    } else {
      harmless_.push_back({start + std::string(word), reason});
    }
  }
}

std::string_view FieldRules::WhyHarmless(std::string_view path) const {
  for (const Harmless& field : harmless_) {
    std::string_view rest = field.path;
    if (rest.starts_with("*.")) rest.remove_prefix(2);
    if (!rest.starts_with(path)) continue;
    rest.remove_prefix(path.size());
    if (rest.empty() || rest.front() == '.' || rest.front() == '<') return field.why;
  }
  return {};
}

}  // namespace kvasir
