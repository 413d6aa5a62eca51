// Splits the values of a flat list into cases, until only keywords are left that a grammar can
// express directly. anyOf has a case for each branch, `if` and each dependency have two, and `not`
// has one for each way to violate its schema. A branch of oneOf negates those that overlap with it.
//
// Every case implies its keyword, so leaving one out never allows an invalid value.
// Errors as SchemaReader. Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_CASES_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_CASES_H_

#include <optional>
#include <string_view>
#include <vector>

#include "text/grammar/schema_reader.h"
#include "text/grammar/schema_validator.h"

namespace kvasir::json_schema {

// Each case has the schemas that it adds to a flat list.
using Cases = std::vector<Together>;

struct Decision {
  size_t index;  // In the flat list.
  std::string_view keyword;
};
// Finds the next keyword that has cases, and marks it as decided. Negations come last, when it is
// known which properties the grammar can write.
std::optional<Decision> TakeDecision(Together* flat);
// Whether only negations are undecided.
bool IsSettled(Together flat);

// REQUIRES: `decision` was just taken from `flat`.
StatusOr<Cases> CasesOf(SchemaReader& reader, SchemaValidator& validator, const Together& flat,
                        Decision decision);

// Whether all values of one branch also match another. `cases` are those of a oneOf in `flat`.
bool HasHiddenBranch(SchemaReader& reader, SchemaValidator& validator, const Together& flat,
                     const Cases& cases);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_CASES_H_
