// The constants of Go templates: numbers, characters and strings.
//
// Thread: pure functions.
// Source: The Go Programming Language Specification, "Lexical elements".
#ifndef KVASIR_TEXT_GO_TEMPLATE_LITERALS_H_
#define KVASIR_TEXT_GO_TEMPLATE_LITERALS_H_

#include <string_view>

#include "base/status.h"
#include "text/go_template/value.h"

namespace kvasir::go {

// Whether `text` begins like a constant. The words true, false and nil do not count.
bool BeginsLiteral(std::string_view text);

// Reads a constant, and removes it from `*text`. A string is trusted. REQUIRES: BeginsLiteral.
StatusOr<Value> TakeLiteral(std::string_view* text);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_LITERALS_H_
