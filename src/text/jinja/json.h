// JSON text to values and back.
//
// The one place where JSON from outside becomes values: the bodies of requests, the files of
// `kvasir template`, arguments of tool calls.
#ifndef KVASIR_TEXT_JINJA_JSON_H_
#define KVASIR_TEXT_JINJA_JSON_H_

#include <optional>
#include <string_view>

#include "base/status.h"
#include "text/jinja/value.h"

namespace kvasir::jinja {

class Runtime;

inline constexpr int kMaxJsonDepth = 64;
inline constexpr size_t kMaxJsonBytes = size_t{64} << 20;
// A value takes 32 bytes or more, although two bytes of JSON are enough for it.
inline constexpr size_t kMaxJsonValues = 2'000'000;
// For JSON inside the strings of a request, which is in memory beside the request's own values.
inline constexpr size_t kMaxInnerJsonValues = 200'000;

// The value of a JSON text. All strings are untrusted. Objects keep the order of their keys; if a
// key comes twice, the last value counts. Integers of any length keep their digits. Half a
// surrogate pair is U+FFFD.
//
// An error message continues a sentence that begins with the name of the text: "is not valid JSON:
// ...". It never quotes the text, so it may be logged. kInvalidArgument means malformed JSON,
// kResourceExhausted a text that would take too much time or memory.
StatusOr<Value> ParseJson(std::string_view json, size_t max_values = kMaxJsonValues);

// What JSON calls the type of a value that ParseJson made: "a number", "an object", "null" ...
std::string_view JsonTypeName(const Value& value);

// json.dumps(value, ensure_ascii, indent, separators, sort_keys) as Python prints it. Strings keep
// their provenance; punctuation and numbers are untrusted.
struct JsonStyle {
  bool ensure_ascii = false;
  bool sort_keys = false;
  std::optional<TracedText> indent;  // What one level is indented with.
  TracedText item_separator = TracedText(", ", false);
  TracedText key_separator = TracedText(": ", false);
};
StatusOr<TracedText> DumpJson(Runtime& runtime, const Value& value, const JsonStyle& style);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_JSON_H_
