// Finds the branches of a oneOf that may overlap. For all others, oneOf is the same as anyOf.
//
// Most branches have a tag: constants, a required property with constants, or a required property
// of their own. Branches with different tags of one kind, or with different types, need no
// comparison, so the usual unions take linear time. Other branches are compared in pairs.
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_ONE_OF_H_
#define KVASIR_TEXT_GRAMMAR_ONE_OF_H_

#include <utility>
#include <vector>

#include "base/status.h"
#include "text/grammar/schema_validator.h"

namespace kvasir::json_schema {

// A text that the grammar writes for the first branch of a pair may satisfy the second.
using Overlaps = std::vector<std::pair<size_t, size_t>>;

// The flat list `common` applies to all branches. Errors as SchemaReader.
StatusOr<Overlaps> FindOverlaps(SchemaReader& reader, SchemaValidator& validator,
                                const Together& branches, const Together& common);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_ONE_OF_H_
