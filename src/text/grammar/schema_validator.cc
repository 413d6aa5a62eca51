#include "text/grammar/schema_validator.h"

#include <algorithm>

#include "text/grammar/string_formats.h"
#include "text/jinja/unicode.h"

namespace kvasir::json_schema {
namespace {

using jinja::Kind;
using jinja::Value;

constexpr int kMaxValidationDepth = 128;
constexpr int kMaxProofDepth = 3;  // Levels of required properties.

size_t SizeOf(const Value& value) {
  if (value.is(Kind::kString)) return jinja::CodePointCount(value.view());
  return IsList(value) ? value.items().size() : value.dict().entries.size();
}

bool IsDecided(const Located& located, std::string_view keyword) {
  const Located::Decided& decided = located.decided;
  return (decided.any_of && keyword == "anyOf") || (decided.one_of && keyword == "oneOf") ||
         (decided.condition && keyword == "if") || (decided.negation && keyword == "not") ||
         (decided.dependency_count > 0 && IsDependency(keyword));
}

// A schema at `keyword` that the standard alone judges.
Located TestIn(const Located& located, const Value& schema, std::string_view keyword) {
  Located test = located.Inner(&schema, keyword);
  test.is_test = true;
  return test;
}

}  // namespace

StatusOr<bool> SchemaValidator::IsValid(const Together& schemas, const Value& value) {
  if (schemas.empty()) return true;
  if (depth_ == kMaxValidationDepth) return Wrong(schemas.front().path, "refers to itself");
  KV_ASSIGN_OR_RETURN(const Together flat, reader_.Flattened(schemas));
  ++depth_;
  StatusOr<bool> valid = Satisfies(flat, value);
  --depth_;
  return valid;
}

StatusOr<bool> SchemaValidator::Satisfies(const Together& flat, const Value& value) {
  const uint8_t type = TypeOf(value);
  for (const Located& located : flat) {
    if (IsFalse(*located.schema)) return false;
    KV_RETURN_IF_ERROR(
        reader_.budget().Pay(4 * SizeOf(*located.schema) + static_cast<uint64_t>(value.weight())));
  }
  KV_ASSIGN_OR_RETURN(const uint8_t types, reader_.TypesOf(flat, /*implied=*/false));
  if (!(types & type)) return false;
  for (const SizeKeywords& size : kSizeKeywords) {
    if (size.type != type) continue;
    KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat, size.min, size.max));
    if (SizeOf(value) < limits.min || SizeOf(value) > limits.max) return false;
  }
  if (type & kNumber) {
    KV_ASSIGN_OR_RETURN(const NumberRange range, SchemaReader::RangeOf(flat));
    if (!range.Contains(DecimalOf(value))) return false;
  }
  for (const Located& located : flat) {
    KV_RETURN_IF_ERROR(SchemaReader::CheckKeywords(located, type));
    for (const auto& [keyword, given] : located.schema->dict().entries) {
      const uint8_t about = TypesOfKeyword(keyword.view());
      if ((about != kNoType && !(about & type)) || IsDecided(located, keyword.view())) continue;
      KV_ASSIGN_OR_RETURN(const bool holds, Holds(located, keyword.view(), given, value));
      if (!holds) return false;
    }
  }
  return PartsHold(flat, value);
}

// Judges the keywords that SchemaReader does not combine.
StatusOr<bool> SchemaValidator::Holds(const Located& located, std::string_view keyword,
                                      const Value& given, const Value& value) {
  const auto is_valid = [&](const Value& schema, const Value& part) {
    return IsValid({TestIn(located, schema, keyword)}, part);
  };
  if (keyword == "enum" && value.is(Kind::kNone) && AddsNull(located)) return true;
  if (keyword == "enum" || keyword == "const") {
    const auto [keys, is_new] = enums_.try_emplace(&given);
    if (is_new) {
      KV_RETURN_IF_ERROR(reader_.budget().Pay(static_cast<uint64_t>(given.weight())));
      for (const Value& each : keyword == "enum" ? given.items() : jinja::ValueList{given})
        keys->second.insert(KeyOf(each));
    }
    return keys->second.contains(KeyOf(value));
  }
  if (keyword == "pattern" || keyword == "format")
    return MatchesPattern(located, keyword, value.view());
  if (keyword == "multipleOf") {
    KV_ASSIGN_OR_RETURN(const Decimal step, SchemaReader::StepOf(given, located.At(keyword)));
    if (step.digits.size() > Decimal::kMaxStepDigits)
      return Unsupported(located.At(keyword), "too many digits");
    return DecimalOf(value).IsMultipleOf(step);
  }
  if (keyword == "uniqueItems" && !IsFalse(given)) {
    std::unordered_set<std::string> keys;
    return std::ranges::all_of(value.items(),
                               [&](const Value& item) { return keys.insert(KeyOf(item)).second; });
  }
  if (keyword == "not" || keyword == "if") {
    KV_ASSIGN_OR_RETURN(const bool valid, is_valid(given, value));
    if (keyword == "not") return !valid;
    return IsValid(SchemaReader::SchemasOf({located}, valid ? "then" : "else"), value);
  }
  if (keyword == "anyOf" || keyword == "oneOf") return BranchesHold(located, keyword, value);
  if (keyword == "contains") {
    size_t count = 0;
    for (const Value& item : value.items()) {
      KV_ASSIGN_OR_RETURN(const bool valid, is_valid(given, item));
      count += valid ? 1 : 0;
    }
    KV_ASSIGN_OR_RETURN(const Limits limits,
                        SchemaReader::LimitsOf({located}, "minContains", "maxContains"));
    return count >= (limits.min_path.empty() ? 1 : limits.min) && count <= limits.max;
  }
  if (!IsDependency(keyword)) return true;
  Together needed;
  for (const auto& entry : value.dict().entries) {
    const Value* const then = Find(given, entry.first.view());
    if (then == nullptr) continue;
    needed.push_back(
        located.Inner(IsList(*then) ? &reader_.Derive("required", *then) : then, keyword));
  }
  return IsValid(needed, value);
}

StatusOr<bool> SchemaValidator::BranchesHold(const Located& located, std::string_view keyword,
                                             const Value& value) {
  size_t count = 0;
  for (const Value& branch : ListOf(*located.schema, keyword)) {
    KV_ASSIGN_OR_RETURN(const bool valid, IsValid({TestIn(located, branch, keyword)}, value));
    count += valid ? 1 : 0;
  }
  if (count > 0) return keyword == "anyOf" || count == 1;
  // AddsNull counts only now, so that it cannot make a valid null match two branches of a oneOf.
  if (!located.is_required || !value.is(Kind::kNone)) return false;
  for (const Value& branch : ListOf(*located.schema, keyword)) {
    Located part = located.Inner(&branch, keyword);
    part.is_required = true;
    KV_ASSIGN_OR_RETURN(const bool valid, IsValid({part}, value));
    if (valid) return true;
  }
  return false;
}

StatusOr<bool> SchemaValidator::MatchesPattern(const Located& located, std::string_view keyword,
                                               std::string_view text) {
  const Value& given = *Find(*located.schema, keyword);
  const std::string path = located.At(keyword);
  if (!given.is(Kind::kString)) return Wrong(path, "must be a string");
  if (keyword == "pattern") return reader_.patterns().Matches(given.view(), text, path);
  const StringFormat* const format = FindStringFormat(given.view());
  if (format == nullptr || text.size() > format->max_length) return format == nullptr;
  return reader_.patterns().Matches(format->pattern, text, path);
}

StatusOr<bool> SchemaValidator::PartsHold(const Together& flat, const Value& value) {
  for (size_t i = 0; IsList(value) && i < value.items().size(); ++i) {
    KV_ASSIGN_OR_RETURN(const bool valid,
                        IsValid(reader_.SchemasOfItem(flat, i), value.items()[i]));
    if (!valid) return false;
  }
  if (!value.is(Kind::kDict)) return true;
  KV_ASSIGN_OR_RETURN(const Properties properties, reader_.PropertiesOf(flat));
  const Together of_names = SchemaReader::SchemasOf(flat, "propertyNames");
  for (const auto& [name, member] : value.dict().entries) {
    KV_ASSIGN_OR_RETURN(const Together schemas,
                        reader_.SchemasOfProperty(flat, properties, name.view()));
    KV_ASSIGN_OR_RETURN(const bool valid, IsValid(schemas, member));
    KV_ASSIGN_OR_RETURN(const bool valid_name, IsValid(of_names, name));
    if (!valid || !valid_name) return false;
  }
  return std::ranges::all_of(
      properties.required, [&](const auto& entry) { return Find(value, entry.first) != nullptr; });
}

StatusOr<uint8_t> SchemaValidator::PossibleTypes(const Together& schemas, const Together& base,
                                                 int depth) {
  KV_ASSIGN_OR_RETURN(const Together flat, reader_.Flattened(schemas, base));
  KV_ASSIGN_OR_RETURN(uint8_t types, reader_.TypesOf(flat, /*implied=*/false));
  if (types == kNoType) return types;
  KV_ASSIGN_OR_RETURN(const Literals literals, reader_.LiteralsOf(flat));
  if (literals.has_value()) {
    uint8_t found = kNoType;
    for (const Value* const literal : *literals) {
      if (!(found & TypeOf(*literal)) && Satisfies(flat, *literal).value_or(true))
        found |= TypeOf(*literal);
      KV_RETURN_IF_ERROR(reader_.budget().status());
    }
    return found;
  }
  if (SchemaReader::RangeOf(flat).value_or(NumberRange()).empty()) types &= ~kNumber;
  for (const SizeKeywords& size : kSizeKeywords) {
    if (!(types & size.type)) continue;
    KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat, size.min, size.max));
    if (limits.min > limits.max) types &= ~size.type;
  }
  if (!(types & kObject) || depth == kMaxProofDepth) return types;
  KV_ASSIGN_OR_RETURN(const Properties properties, reader_.PropertiesOf(flat));
  for (const auto& entry : properties.required) {
    KV_ASSIGN_OR_RETURN(Together inner, reader_.SchemasOfProperty(flat, properties, entry.first));
    // Even if only a test requires the property here, a case that is taken later may require it too.
    for (Located& each : inner) each.is_required = each.describes();
    // A single schema rarely contradicts itself.
    if (inner.empty() || (inner.size() == 1 && !IsFalse(*inner[0].schema))) continue;
    KV_ASSIGN_OR_RETURN(const uint8_t of_member, PossibleTypes(inner, {}, depth + 1));
    if (of_member == kNoType) return static_cast<uint8_t>(types & ~kObject);
  }
  return types;
}

}  // namespace kvasir::json_schema
