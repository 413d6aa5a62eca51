// Renders a parsed Go template.
//
// The template's text and its string constants are trusted, and other strings keep their trust.
// Thread: one for each Runtime.
// Source: the documentation of Go's package text/template.
#ifndef KVASIR_TEXT_GO_TEMPLATE_EVAL_H_
#define KVASIR_TEXT_GO_TEMPLATE_EVAL_H_

#include <cstddef>

#include "base/status.h"
#include "text/go_template/parser.h"
#include "text/go_template/value.h"

namespace kvasir::go {

// Appends to `out`, with `root` as dot. Nodes whose offset is beyond `last_offset` are left out. The
// text may be invalid UTF-8, since strings are sliced by bytes. Errors name the line: "line 12: ...".
Status Execute(const Template& parsed, Runtime& runtime, const Value& root, TracedText* out,
               size_t last_offset = kMaxSourceBytes);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_EVAL_H_
