// The functions that a Go template can call: those of the language, and those that Ollama adds.
//
// Thread: pure functions.
// Source: the documentation of Go's packages text/template and fmt; the prompts of Ollama 0.24.
#ifndef KVASIR_TEXT_GO_TEMPLATE_FUNCTIONS_H_
#define KVASIR_TEXT_GO_TEMPLATE_FUNCTIONS_H_

#include <cstddef>
#include <span>
#include <string_view>

#include "base/status.h"
#include "text/go_template/value.h"

namespace kvasir::go {

struct Function {
  std::string_view name;
  size_t min_arguments, max_arguments;
  // Null for `and` and `or`, whose arguments the interpreter evaluates one by one.
  StatusOr<Value> (*call)(Runtime& runtime, std::span<const Value> arguments);
};

// nullptr if there is none of that name.
const Function* FindFunction(std::string_view name);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_FUNCTIONS_H_
