// SpanStyles: what the <span> elements of a page or a book do to their texts.
//
// pandoc knows no styles. It keeps the tags of a book's spans, and joins a raised 6 to the 10 before it
// on a page. Its old releases also end a line at each span.
// Thread: one at a time.
#ifndef KVASIR_LIBRARY_CONVERT_HTML_SPANS_H_
#define KVASIR_LIBRARY_CONVERT_HTML_SPANS_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <string_view>

#include "library/convert/html_pieces.h"

namespace kvasir {

class SpanStyles {
 public:
  // Ordered by precedence. kApart: the style is unknown, or may set the text off from its neighbours.
  // kFormula: it draws a formula that the page also has as MathML. pandoc skips it, so it stays.
  enum class Look : uint8_t { kPlain, kApart, kLowered, kRaised, kStruck, kFormula };

  // These read only the rules for a single class, such as ".note" or "span.note".
  void AddSheet(std::string_view css);
  void AddSheetsOfPage(std::string_view html);

  // Raised, lowered and struck spans become <sup>, <sub> and <del>, and the others lose their tags.
  // A blank separates two numbers at the edge of a span, unless that is known to be plain.
  std::string WithoutSpans(std::string_view html) const;

 private:
  Look LookOf(const HtmlPiece& span) const;

  std::map<std::string, Look, std::less<>> classes_;
  size_t css_bytes_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_HTML_SPANS_H_
