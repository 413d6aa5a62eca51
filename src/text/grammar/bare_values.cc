#include "text/grammar/bare_values.h"

#include <fmt/core.h>

#include <algorithm>
#include <string_view>
#include <utility>

#include "text/grammar/schema_validator.h"

namespace kvasir::json_schema {
namespace {

// Types of which `others` and the flat list allow every value. Some such types may be missing.
StatusOr<uint8_t> FindUnlimitedTypes(SchemaReader& reader, const Together& others, Together flat) {
  KV_RETURN_IF_ERROR(reader.Flatten(others, &flat).status());
  uint8_t limited = kNoType;
  for (Located& located : flat) {
    if (IsFalse(*located.schema)) return kNoType;
    if (Find(*located.schema, "not") || Find(*located.schema, "if")) return kNoType;
    for (const auto& entry : located.schema->dict().entries) {
      limited |= TypesOfKeyword(entry.first.view());
    }
    for (const auto& [keyword, done] : {std::pair("anyOf", &located.decided.any_of),
                                        std::pair("oneOf", &located.decided.one_of)}) {
      const jinja::Value* const branches = Find(*located.schema, keyword);
      if (branches == nullptr || !IsList(*branches) || std::exchange(*done, true)) continue;
      uint8_t types = kNoType, possible = kNoType, contested = kNoType;
      for (const jinja::Value& branch : branches->items()) {
        KV_ASSIGN_OR_RETURN(const uint8_t of_branch,
                            FindUnlimitedTypes(reader, {{&branch, located.path}}, flat));
        types |= of_branch;
        if (done != &located.decided.one_of) continue;
        KV_ASSIGN_OR_RETURN(const uint8_t own,
                            SchemaValidator(&reader).PossibleTypes({{&branch, located.path}}));
        contested |= possible & own;
        possible |= own;
      }
      return static_cast<uint8_t>(types & ~contested);
    }
  }
  KV_ASSIGN_OR_RETURN(const uint8_t types, reader.TypesOf(flat, /*implied=*/false));
  KV_ASSIGN_OR_RETURN(const Literals literals, reader.LiteralsOf(flat));
  if (!literals.has_value()) return static_cast<uint8_t>(types & ~limited);
  const auto is_null = [](const jinja::Value* literal) { return TypeOf(*literal) == kNull; };
  return static_cast<uint8_t>(
      std::any_of(literals->begin(), literals->end(), is_null) ? types & kNull : 0);
}

}  // namespace

StatusOr<uint8_t> FindMistakableTypes(SchemaReader& reader, const Together& schemas,
                                      uint8_t read_types, bool is_tree) {
  constexpr uint8_t kContainers = kArray | kObject;
  const bool has_strings = (read_types & kString) != 0;
  const bool has_both = (read_types & kContainers) == kContainers;
  if (read_types == kString || !(has_strings || (is_tree && has_both))) return kNoType;
  KV_ASSIGN_OR_RETURN(const uint8_t unlimited, FindUnlimitedTypes(reader, schemas, {}));
  const auto limited = static_cast<uint8_t>(read_types & ~unlimited);
  if (is_tree && ((has_both && (limited & kContainers) != 0) ||
                  ((read_types & kContainers) != 0 && (limited & kString) != 0))) {
    return Unsupported(schemas.front().path,
                       "this model writes empty strings, arrays and objects alike; allow only one "
                       "of these types");
  }
  // A literal in brackets may contain the closing marker, so no string may begin like one.
  const uint8_t literals = is_tree ? 0 : read_types & kContainers;
  return static_cast<uint8_t>(has_strings ? (limited | literals) & ~kString : 0);
}

std::string PatternOfLookalikes(uint8_t types) {
  constexpr std::string_view kInside = R"((([^A-Za-z]|[Tt]rue|[Ff]alse|null|None)[\s\S]*)?)";
  std::string choices;
  const auto add = [&](uint8_t type, std::string_view start, std::string_view rest = "") {
    if ((types & type) != 0) choices.append(choices.empty() ? "" : "|").append(start).append(rest);
  };
  add(kNull, "null|None");
  add(kBoolean, "[Tt]rue|[Ff]alse");
  add(kNumber, R"(-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?)");
  add(kArray, R"(\[)", kInside);
  add(kObject, R"(\{)", kInside);
  return fmt::format(R"(^[ \t\r\n]*({})[ \t\r\n]*$)", choices);
}

}  // namespace kvasir::json_schema
