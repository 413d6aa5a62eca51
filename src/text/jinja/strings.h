// String operations that filters, methods and operators share. All of them keep provenance.
#ifndef KVASIR_TEXT_JINJA_STRINGS_H_
#define KVASIR_TEXT_JINJA_STRINGS_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/jinja/runtime.h"
#include "text/jinja/value.h"
#include "text/traced_text.h"

namespace kvasir::jinja {

enum class CaseChange : uint8_t { kUpper, kLower, kTitle, kCapitalize, kSwap, kFold };

// A line of a text: [begin, end) without its line end. The next line begins at `next`.
struct Line {
  size_t begin;
  size_t end;
  size_t next;
};
Line LineAt(std::string_view text, size_t begin);
std::vector<Line> SplitLines(std::string_view text);

// Like text.find(needle, from) and text.rfind(needle), in time linear in both; see
// Runtime::SpendOnSearch.
size_t FindText(std::string_view text, std::string_view needle, size_t from = 0);
size_t FindTextFromRight(std::string_view text, std::string_view needle);

// Each resulting character has the trust of the one it came from.
TracedText ChangeCase(const TracedText& text, CaseChange change);

// str.isupper() or islower(): a character has that case, and none has another.
bool HasOnlyCase(std::string_view text, bool upper);

// `text` with `before` and `after` times `fill` around it. Pays before it allocates.
StatusOr<TracedText> Padded(Runtime& runtime, const TracedText& text, const TracedText& fill,
                            int64_t before, int64_t after);

// Python's strip family; `chars` nullopt means white space.
TracedText Strip(const TracedText& text, std::optional<std::string_view> chars, bool left,
                 bool right);

// Up to `limit` replacements (negative: all). An empty `from` matches between characters.
StatusOr<TracedText> Replace(Runtime& runtime, const TracedText& text, std::string_view from,
                             const TracedText& to, int64_t limit);

// str() of each item with `separator` between.
StatusOr<TracedText> Join(Runtime& runtime, const TracedText& separator, const ValueList& items);

// `text % arguments`: %s %r %a %c %d %i %u %o %x %e %f %g %% with names, flags, width and precision.
StatusOr<Value> FormatPercent(Runtime& runtime, const TracedText& text, const Value& arguments);
// text.format(...): {} {0} {name} {a.b} {a[0]} with !s !r !a and format specifications.
StatusOr<Value> FormatBraces(Runtime& runtime, const TracedText& text, const Arguments& arguments);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_STRINGS_H_
