#include "text/grammar/schema_keywords.h"

#include <algorithm>
#include <unordered_set>

#include "base/status.h"
#include "base/strings.h"
#include "text/edit_distance.h"

namespace kvasir::json_schema {
namespace {

struct Keyword {
  std::string_view name;
  uint8_t types = kNoType;
  // What its value has: no schemas, a schema or a list of them, or schemas by name.
  enum Holds : uint8_t { kValues, kSchemas, kNamedSchemas } holds = kValues;
  bool restricts = true;
};
constexpr Keyword kKeywords[] = {
    {"minLength", kString},
    {"maxLength", kString},
    {"pattern", kString},
    {"format", kString},
    {"minimum", kNumber},
    {"maximum", kNumber},
    {"exclusiveMinimum", kNumber},
    {"exclusiveMaximum", kNumber},
    {"multipleOf", kNumber},
    {"properties", kObject, Keyword::kNamedSchemas},
    {"required", kObject},
    {"additionalProperties", kObject, Keyword::kSchemas},
    {"patternProperties", kObject, Keyword::kNamedSchemas},
    {"propertyNames", kObject, Keyword::kSchemas},
    {"minProperties", kObject},
    {"maxProperties", kObject},
    {"dependencies", kObject, Keyword::kNamedSchemas},
    {"dependentRequired", kObject},
    {"dependentSchemas", kObject, Keyword::kNamedSchemas},
    {"unevaluatedProperties", kObject},
    {"items", kArray, Keyword::kSchemas},
    {"prefixItems", kArray, Keyword::kSchemas},
    {"additionalItems", kArray, Keyword::kSchemas},
    {"minItems", kArray},
    {"maxItems", kArray},
    {"uniqueItems", kArray},
    {"contains", kArray, Keyword::kSchemas},
    {"minContains", kArray},
    {"maxContains", kArray},
    {"unevaluatedItems", kArray},
    {"type"},
    {"nullable"},
    {"enum"},
    {"const"},
    {"anyOf", kNoType, Keyword::kSchemas},
    {"oneOf", kNoType, Keyword::kSchemas},
    {"not", kNoType, Keyword::kSchemas},
    {"if", kNoType, Keyword::kSchemas},
    {"then", kNoType, Keyword::kSchemas},
    {"else", kNoType, Keyword::kSchemas},
    {"allOf", kNoType, Keyword::kSchemas, false},
    {"$ref", kNoType, Keyword::kValues, false},
    {"$defs", kNoType, Keyword::kNamedSchemas, false},
    {"definitions", kNoType, Keyword::kNamedSchemas, false},
};

const Keyword* FindKeyword(std::string_view name) {
  const auto* const found = std::ranges::find(kKeywords, name, &Keyword::name);
  return found == std::end(kKeywords) ? nullptr : found;
}

// Empty if `unknown` resembles no keyword, or has the prefix of a deliberate extension.
std::string_view ResembledKeyword(std::string_view unknown) {
  constexpr size_t kMaxKeywordBytes = 32;
  const auto is_plain = [](char c) { return c >= ' ' && c <= '~' && c != ','; };
  if (unknown.size() > kMaxKeywordBytes || !std::ranges::all_of(unknown, is_plain)) return "";
  if (unknown.starts_with("x-") || unknown.starts_with('_')) return "";
  const std::string typed = BareName(unknown);
  if (typed == "min" || typed == "max") return typed == "min" ? "minimum" : "maximum";
  std::string_view nearest;
  int max_distance = std::min(2, static_cast<int>(typed.size() + 1) / 4);
  for (const Keyword& keyword : kKeywords) {
    const int distance = EditDistance(typed, BareName(keyword.name));
    if (distance > max_distance || (distance > 0 && keyword.name.size() < 4)) continue;
    nearest = keyword.name;
    max_distance = distance - 1;
  }
  return nearest;
}

struct MisspellingSearch {
  // These limits bound the work on a large schema.
  static constexpr size_t kMaxUnknown = 256, kMaxPathBytes = 200;

  void Visit(const jinja::Value& schema, std::string_view path) {
    path = path.substr(0, kMaxPathBytes);
    for (size_t i = 0; schema.is(jinja::Kind::kSequence) && i < schema.items().size(); ++i) {
      Visit(schema.items()[i], fmt::format("{}/{}", path, i));
    }
    if (!schema.is(jinja::Kind::kDict)) return;
    for (const auto& [key, given] : schema.dict().entries) {
      const std::string_view name = key.view();
      const Keyword* const keyword = FindKeyword(name);
      if (keyword == nullptr) {
        if (found.size() == kMaxMisspellings || unknown.size() == kMaxUnknown) return;
        const std::string_view meant = unknown.insert(name).second ? ResembledKeyword(name) : "";
        if (meant.empty()) continue;
        found.push_back(
            {std::string(name), fmt::format("{}/{} is unknown and has no effect; did you mean {}?",
                                            path, name, meant)});
      } else if (keyword->holds == Keyword::kSchemas) {
        Visit(given, fmt::format("{}/{}", path, name));
      } else if (keyword->holds == Keyword::kNamedSchemas && given.is(jinja::Kind::kDict)) {
        for (const auto& [member, inner] : given.dict().entries) {
          Visit(inner, fmt::format("{}/{}/{}", path, name, member.view()));
        }
      }
    }
  }

  std::unordered_set<std::string_view> unknown;
  std::vector<Misspelling> found;
};

}  // namespace

uint8_t TypesOfKeyword(std::string_view keyword) {
  const Keyword* const found = FindKeyword(keyword);
  return found == nullptr ? uint8_t{kNoType} : found->types;
}

bool Restricts(std::string_view keyword) {
  const Keyword* const found = FindKeyword(keyword);
  return found != nullptr && found->restricts;
}

std::vector<Misspelling> FindMisspellings(const jinja::Value& schema) {
  MisspellingSearch search;
  search.Visit(schema, "#");
  return search.found;
}

}  // namespace kvasir::json_schema
