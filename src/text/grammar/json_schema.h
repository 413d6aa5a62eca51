// JSON Schema (drafts 4 to 2020-12, and OpenAPI) as a piece of a grammar: the JSON texts that it allows.
//
// Everything that the grammar allows validates, except the null of an optional choice (AddsNull in
// schema_reader.h). The grammar allows less than the schema where that keeps small models on track.
// Required properties keep the schema's order. Objects have other properties only if the schema asks
// for them. Between two parts of a text there is nothing, one space, or one line break with
// indentation. docs/api/TOOLS.md lists the keywords.
//
// All keywords that apply to one value are compiled together: those of the schema itself, of what
// its $ref and allOf name, and of the cases that were taken (schema_cases.h).
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_
#define KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_

#include <cstddef>
#include <string>
#include <vector>

#include "base/status.h"
#include "text/grammar/notation.h"
#include "text/grammar/program.h"
#include "text/jinja/value.h"

namespace kvasir {

struct SchemaSource {
  jinja::Value schema;
  std::string label = {};  // Stands in front of its errors.
  // A keyword that cannot be guaranteed is left unenforced, and not refused. Each one is counted
  // here. nullptr: the schema is strict.
  size_t* unenforced_count = nullptr;
};

// A piece for each schema. notations[n] writes the values that stand inside n objects and arrays,
// and the last one all deeper values too. InvalidArgument names the keyword that cannot be
// guaranteed, and the path of its schema. ResourceExhausted names a limit.
StatusOr<std::vector<GrammarBuilder::Piece>> AddJsonSchemas(
    const std::vector<SchemaSource>& schemas, GrammarBuilder& builder,
    const std::vector<Notation>& notations = {Notation()});

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_JSON_SCHEMA_H_
