// Renders a parsed template.
#ifndef KVASIR_TEXT_JINJA_EVAL_H_
#define KVASIR_TEXT_JINJA_EVAL_H_

#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/jinja/ast.h"
#include "text/jinja/runtime.h"

namespace kvasir::jinja {

// Renders `source` with `variables`. If a name occurs twice, its last value counts. Errors name the
// line: "line 12: ...". `last_statement_at` gets the size of the text before the last statement.
StatusOr<TracedText> RenderTemplate(
    const Template& source, Runtime& runtime,
    const std::vector<std::pair<std::string_view, Value>>& variables,
    size_t* last_statement_at = nullptr);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_EVAL_H_
