// The ways in which a value can violate a schema, as schemas. For example, an object violates
// {"properties": {"a": S}} if it satisfies {"required": ["a"], "properties": {"a": {"not": S}}}.
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_NEGATION_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_NEGATION_H_

#include "text/grammar/schema_cases.h"

namespace kvasir::json_schema {

// The cases in which a value that the grammar writes for `flat` violates `negated`. InvalidArgument:
// some of them have no grammar. REQUIRES: IsSettled(flat), and the origin of `negated` is kNegation.
StatusOr<Cases> FindViolations(SchemaReader& reader, SchemaValidator& validator,
                               const Together& flat, const Located& negated);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_NEGATION_H_
