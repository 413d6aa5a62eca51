// JSON Schema (drafts 4 to 2020-12, and OpenAPI) as a piece of a grammar: the JSON texts that it allows.
//
// Everything that the grammar allows validates; the grammar allows less than the schema where that
// keeps small models on track. Properties come in the order of the schema. Objects have other
// properties only if the schema asks for them. Between two parts of a text there is nothing, one
// space, or one line break with indentation. docs/TEXT.md lists the keywords.
//
// All keywords that apply to one value are compiled together: those of the schema itself, of what
// its $ref and allOf name, and of the branch taken by anyOf or oneOf.
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_
#define KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_

#include <vector>

#include "base/status.h"
#include "text/grammar/grammar.h"
#include "text/grammar/program.h"

namespace kvasir {

// A piece for each schema. InvalidArgument names the keyword that cannot be guaranteed, and the
// path of its schema. ResourceExhausted names a limit.
StatusOr<std::vector<GrammarBuilder::Piece>> AddJsonSchemas(const Grammar::Schemas& schemas,
                                                            GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_
