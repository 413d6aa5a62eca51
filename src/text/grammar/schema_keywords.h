// The keywords of JSON Schema that restrict values. All others are annotations.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_KEYWORDS_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_KEYWORDS_H_

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "text/jinja/value.h"

namespace kvasir::json_schema {

enum Type : uint8_t {
  kNull = 1,
  kBoolean = 2,
  kInteger = 4,
  kFraction = 8,  // Numbers that are no integers.
  kNumber = kInteger | kFraction,
  kString = 16,
  kArray = 32,
  kObject = 64,
  kAnyType = 127,
  kNoType = 0,
};

// The types that `keyword` says something about. `type`, `enum`, `not` and annotations have none.
uint8_t TypesOfKeyword(std::string_view keyword);
// False for annotations, and for $ref and allOf, which only name other schemas.
bool Restricts(std::string_view keyword);

struct Misspelling {
  std::string keyword;  // Short, and printable ASCII.
  std::string message;  // Has its place, and the keyword that it resembles.
};
inline constexpr size_t kMaxMisspellings = 16;
// The first unknown keywords that resemble known ones, each once.
std::vector<Misspelling> FindMisspellings(const jinja::Value& schema);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_KEYWORDS_H_
