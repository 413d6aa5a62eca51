#include "text/grammar/schema_cases.h"

#include <algorithm>
#include <utility>

#include "text/grammar/one_of.h"
#include "text/grammar/schema_negation.h"

namespace kvasir::json_schema {
namespace {

using jinja::Value;

// The dependency with this number among all of a schema, and its keyword. nullptr beyond the last.
std::pair<const std::pair<Value, Value>*, std::string_view> DependencyAt(const Value& schema,
                                                                         size_t number) {
  for (const std::string_view keyword : kDependencies) {
    const auto entries = EntriesOf(schema, keyword);
    if (number < entries.size()) return {&entries[number], keyword};
    number -= entries.size();
  }
  return {};
}

}  // namespace

std::optional<Decision> TakeDecision(Together* flat) {
  for (size_t i = 0; i < flat->size(); ++i) {
    const Value& schema = *(*flat)[i].schema;
    Located::Decided& decided = (*flat)[i].decided;
    for (const auto& [keyword, done] :
         {std::pair("anyOf", &decided.any_of), std::pair("oneOf", &decided.one_of),
          std::pair("if", &decided.condition)}) {
      if (Find(schema, keyword) && !std::exchange(*done, true)) return Decision{i, keyword};
    }
    if (const auto [entry, keyword] = DependencyAt(schema, decided.dependency_count); entry) {
      ++decided.dependency_count;
      return Decision{i, keyword};
    }
  }
  for (size_t i = 0; i < flat->size(); ++i) {
    Located& located = (*flat)[i];
    // Strings and numbers enforce these themselves.
    const bool is_simple = FindNegated(located, "enum") || FindNegated(located, "pattern") ||
                           FindNegated(located, "multipleOf");
    if (is_simple || !Find(*located.schema, "not")) continue;
    if (!std::exchange(located.decided.negation, true)) return Decision{i, "not"};
  }
  return std::nullopt;
}

bool IsSettled(Together flat) {
  const std::optional<Decision> next = TakeDecision(&flat);
  return !next.has_value() || next->keyword == "not";
}

StatusOr<Cases> CasesOf(SchemaReader& reader, SchemaValidator& validator, const Together& flat,
                        Decision decision) {
  const Located& owner = flat[decision.index];
  const std::string_view keyword = decision.keyword;
  const Value& given = *Find(*owner.schema, keyword);
  const auto part = [&](const Value& schema, std::string_view place, Origin origin) {
    return Located{.schema = &schema,
                   .path = owner.At(place),
                   .origin = std::max(origin, owner.origin),
                   .is_test = owner.is_test};
  };
  const auto tested = [&](const Value& schema, std::string_view place) {
    Located condition = part(schema, place, Origin::kCondition);
    condition.is_test = true;
    return condition;
  };
  const auto negated = [&](const Value& schema) {
    return part(reader.Derive("not", schema), keyword, Origin::kNegation);
  };
  if (keyword == "not")
    return FindViolations(reader, validator, flat, part(given, keyword, Origin::kNegation));
  Cases cases;
  if (keyword == "if") {
    cases = {{tested(given, keyword)}, {negated(given)}};
    for (const auto& [i, result] : {std::pair(0u, "then"), std::pair(1u, "else")}) {
      const Value* const schema = Find(*owner.schema, result);
      if (schema != nullptr) cases[i].push_back(part(*schema, result, Origin::kCondition));
    }
    return cases;
  }
  if (IsDependency(keyword)) {
    const auto& [name, then] =
        *DependencyAt(*owner.schema, owner.decided.dependency_count - 1).first;
    const std::string place = fmt::format("{}/{}", keyword, name.view());
    const Value& absent =
        reader.Derive("properties", reader.Derive(name.view(), Value::Bool(false)));
    return Cases{
        {part(absent, place, Origin::kNegation)},
        {tested(reader.Derive("required", reader.DeriveList({name})), place),
         part(IsList(then) ? reader.Derive("required", then) : then, place, Origin::kCondition)}};
  }
  if (!IsList(given)) return Wrong(owner.At(keyword), "must be an array");
  Together branches;
  for (size_t i = 0; i < given.items().size(); ++i) {
    KV_RETURN_IF_ERROR(reader.budget().Pay(owner.path.size()));
    branches.push_back(
        owner.Named(&given.items()[i], owner.At(fmt::format("{}/{}", keyword, i)), decision.index));
    branches.back().is_branch = true;
    cases.push_back({branches.back()});
  }
  if (keyword == "anyOf") return cases;
  KV_ASSIGN_OR_RETURN(const Overlaps overlaps, FindOverlaps(reader, validator, branches, flat));
  for (const auto& [written, other] : overlaps)
    cases[written].push_back(negated(*branches[other].schema));
  return cases;
}

bool HasHiddenBranch(SchemaReader& reader, SchemaValidator& validator, const Together& flat,
                     const Cases& cases) {
  for (const Together& each : cases) {
    for (const Located& other : SchemaReader::SchemasOf({each.begin() + 1, each.end()}, "not")) {
      const StatusOr<Together> branch = reader.Flattened({each.front()}, flat);
      if (!branch.ok() || !IsSettled(*branch)) break;
      if (FindViolations(reader, validator, *branch, other).value_or(Cases(1)).empty()) return true;
    }
  }
  return false;
}

}  // namespace kvasir::json_schema
