// Parses the source of a Go template into a tree.
//
// Invariant: no node lies deeper than kMaxDepth, so walking and destroying a tree take bounded stack.
// Thread: a Template is immutable once parsed.
// Source: the documentation of Go's package text/template.
#ifndef KVASIR_TEXT_GO_TEMPLATE_PARSER_H_
#define KVASIR_TEXT_GO_TEMPLATE_PARSER_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "base/strings.h"
#include "text/go_template/functions.h"
#include "text/go_template/value.h"

namespace kvasir::go {

inline constexpr size_t kMaxSourceBytes = size_t{1} << 20;
inline constexpr int kMaxDepth = 200;

struct Operand;
using Command = std::vector<Operand>;  // A value, or a function and its arguments.

struct Pipeline {
  std::vector<size_t> variables;  // The slots that get its value.
  std::vector<Command> commands;
};

struct Operand {
  enum class Type : uint8_t { kConstant, kDot, kVariable, kFunction, kPipeline };
  Type type = Type::kConstant;
  Value constant;
  size_t slot = 0;                     // Where a variable is stored. Slot 0 is `$`.
  std::string name;                    // A function's name.
  const Function* function = nullptr;  // Null if that function is not supported.
  Pipeline pipeline;                   // In parentheses.
  std::vector<std::string> fields;     // They follow the operand, each after a period.
};

struct Node {
  enum class Type : uint8_t { kText, kOutput, kIf, kWith, kRange, kBreak, kContinue, kTemplate };
  Type type = Type::kText;
  int line = 0;
  size_t offset = 0;  // Where it begins in the source. For kOutput, where its last operand does.
  Value text;         // Or the name of the template.
  Pipeline pipeline;
  std::vector<Node> body, otherwise;
};

struct Template {
  std::vector<Node> body;
  std::map<std::string, std::vector<Node>, std::less<>> defined;
  size_t slot_count = 1;
  // An error that names the first function that is not supported. Rendering fails only if it gets there.
  Status unsupported;
  std::set<std::string> fields;  // All names of fields, in lower case.
  // For each field of dot that an action without a keyword has, the offset of its first such use.
  std::map<std::string, size_t, std::less<>> first_outputs;

  bool Mentions(std::string_view field) const { return fields.contains(LowerCase(field)); }
};

// Errors name the line and the construct: "line 3: 'range' without 'end'".
StatusOr<std::unique_ptr<const Template>> ParseTemplate(std::string_view source);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_PARSER_H_
