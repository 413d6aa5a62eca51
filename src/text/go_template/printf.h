// The function `printf` of Go templates, with the verbs %v %s %q %d %x %c %f %t and %T.
//
// Thread: a pure function.
// Source: the documentation of Go's package fmt.
#ifndef KVASIR_TEXT_GO_TEMPLATE_PRINTF_H_
#define KVASIR_TEXT_GO_TEMPLATE_PRINTF_H_

#include <span>

#include "base/status.h"
#include "text/go_template/value.h"

namespace kvasir::go {

// As in Go, an argument that is missing, left over or of the wrong type gives a note in the text.
// Other verbs are an error. `format` keeps its trust, and so do the strings of %s and %v.
StatusOr<TracedText> Printf(Runtime& runtime, const TracedText& format,
                            std::span<const Value> arguments);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_PRINTF_H_
