// Value: what a pipeline of a Go template evaluates to, and how Go prints it as text and as JSON.
//
// Values are immutable and share their parts, so a copy or a slice of a list takes constant time.
// Invariant: templates cannot build containers, so no value is deeper than the template's input.
// Thread: any.
// Source: the documentation of Go's packages text/template, fmt and encoding/json.
#ifndef KVASIR_TEXT_GO_TEMPLATE_VALUE_H_
#define KVASIR_TEXT_GO_TEMPLATE_VALUE_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/jinja/runtime.h"
#include "text/traced_text.h"

namespace kvasir::go {

using jinja::Runtime;  // Both languages have the same limits.

enum class Kind : uint8_t { kNil, kBool, kInt, kFloat, kString, kList, kMap, kStruct };

// How a list or a map is printed. In Go, its type decides that.
enum class Style : uint8_t {
  kPlain,      // [a b], or map[a:1 b:2].
  kJson,       // As JSON.
  kOneOrList,  // A single item stands without brackets, also in JSON.
};

struct Field {
  std::string_view name;
  std::string_view json_name = name;
  bool is_optional = false;  // JSON leaves it out if it is nil, an empty string or an empty list.
};

class Value {
 public:
  using Entries = std::vector<std::pair<std::string, Value>>;

  Value() = default;  // nil.
  static Value Bool(bool value);
  static Value Int(int64_t value);
  static Value Float(double value);
  static Value String(TracedText text);
  static Value String(std::shared_ptr<const TracedText> text);
  static Value List(std::vector<Value> items, Style style = Style::kPlain);
  // `range` and printing follow the order of `entries`. Keys are untrusted text.
  static Value Map(Entries entries, Style style = Style::kPlain);
  // REQUIRES: one value for each field. `fields` is never destroyed.
  static Value Struct(std::span<const Field> fields, std::vector<Value> values);

  // The same list or map, but `null` in JSON if it is empty, like a nil slice of Go.
  Value NullIfEmpty() const;
  // REQUIRES: a list, and begin <= end <= items().size().
  Value Slice(size_t begin, size_t end) const;

  Kind kind() const { return kind_; }
  bool is(Kind kind) const { return kind_ == kind; }
  bool is_container() const { return container_ != nullptr; }
  bool is_null() const { return is(Kind::kNil) || is_null_; }

  // Each REQUIRES its kind.
  int64_t as_int() const { return integer_; }  // Also of a bool.
  double as_float() const { return float_; }
  const TracedText& text() const { return *text_; }
  std::span<const Value> items() const;  // A list's items, or a map's or struct's values.
  std::span<const std::string> keys() const;
  std::span<const Field> fields() const;
  Style style() const;

  // The member of a map or struct, or nullptr. Takes linear time.
  const Value* Find(std::string_view name) const;

 private:
  struct Container;
  Value(Kind kind, Container container);

  Kind kind_ = Kind::kNil;
  bool is_null_ = false;
  int64_t integer_ = 0;
  double float_ = 0;
  std::shared_ptr<const TracedText> text_;
  std::shared_ptr<const Container> container_;
  size_t begin_ = 0, end_ = 0;  // The part of the container's items that this value has.
};

// False for nil, false, zero, and an empty string, list or map.
bool IsTrue(const Value& value);
// As the verb %T gives it for a constant, or for a value that was read from JSON.
std::string_view TypeName(const Value& value);

// These append to `out`, and fail at the runtime's limits. Only AppendText keeps the trust of
// strings; everything else is untrusted.
Status AppendText(Runtime& runtime, const Value& value, TracedText* out);  // The verb %v.
Status AppendJson(Runtime& runtime, const Value& value, TracedText* out);

}  // namespace kvasir::go

#endif  // KVASIR_TEXT_GO_TEMPLATE_VALUE_H_
