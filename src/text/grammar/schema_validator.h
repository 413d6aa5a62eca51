// SchemaValidator: judges known values, such as those of an enum, and proves that schemas exclude
// each other. It follows the standard and AddsNull, without the grammar's stricter rules.
// Errors as SchemaReader. Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_VALIDATOR_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_VALIDATOR_H_

#include <cstdint>
#include <string>
#include <unordered_map>
#include <unordered_set>

#include "text/grammar/schema_reader.h"

namespace kvasir::json_schema {

class SchemaValidator {
 public:
  explicit SchemaValidator(SchemaReader* reader) : reader_(*reader) {}

  StatusOr<bool> IsValid(const Together& schemas, const jinja::Value& value);
  // The same for a flat list. It skips decided keywords: their cases are still being made, and a
  // proof for that purpose must not assume that they hold.
  StatusOr<bool> Satisfies(const Together& flat, const jinja::Value& value);
  // No value of another type satisfies both `schemas` and the flat list.
  StatusOr<uint8_t> PossibleTypes(const Together& schemas, const Together& base = {},
                                  int depth = 0);

 private:
  StatusOr<bool> Holds(const Located& located, std::string_view keyword, const jinja::Value& given,
                       const jinja::Value& value);
  StatusOr<bool> BranchesHold(const Located& located, std::string_view keyword,
                              const jinja::Value& value);
  StatusOr<bool> PartsHold(const Together& flat, const jinja::Value& value);
  StatusOr<bool> MatchesPattern(const Located& located, std::string_view keyword,
                                std::string_view text);

  SchemaReader& reader_;
  int depth_ = 0;
  std::unordered_map<const jinja::Value*, std::unordered_set<std::string>> enums_;  // See KeyOf.
};

// The keywords that limit the size of a value of one type.
struct SizeKeywords {
  uint8_t type;
  std::string_view min, max;
};
inline constexpr SizeKeywords kSizeKeywords[] = {{kString, "minLength", "maxLength"},
                                                 {kArray, "minItems", "maxItems"},
                                                 {kObject, "minProperties", "maxProperties"}};

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_VALIDATOR_H_
