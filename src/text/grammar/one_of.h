// The proof that no value matches two branches of a oneOf. Only then is oneOf the same as anyOf,
// which a grammar can express.
//
// Most branches have a tag: constants, a required property with constants, or a required property
// of their own. Branches with different tags of one kind, or with different types, need no
// comparison, so the usual unions take linear time. Other branches are compared in pairs.
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_ONE_OF_H_
#define KVASIR_TEXT_GRAMMAR_ONE_OF_H_

#include <string_view>

#include "base/status.h"
#include "text/grammar/schema_reader.h"

namespace kvasir::json_schema {

// InvalidArgument if a text that the grammar writes for one of `branches` may satisfy another. The
// flat list `common` applies to all branches. `path` is that of the oneOf.
Status CheckBranchesApart(SchemaReader& reader, const Together& branches, const Together& common,
                          std::string_view path);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_ONE_OF_H_
