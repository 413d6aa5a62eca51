// Cuts HTML into tags and the texts between them. It takes any bytes. Thread: pure functions.
#ifndef KVASIR_LIBRARY_CONVERT_HTML_PIECES_H_
#define KVASIR_LIBRARY_CONVERT_HTML_PIECES_H_

#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

struct HtmlPiece {
  // The value without its quotes, and with its entities as they are. `key` is in lower case.
  std::optional<std::string_view> Attribute(std::string_view key) const;

  std::string_view source;
  std::string name = {};  // In lower case, such as "ol", "/ol" or "!--". Empty for a text.
  // That of a <script>, <style> or <textarea>, which has no tags. It is the end of `source`.
  std::string_view content = {};
};

// Removes the first piece. REQUIRES: `html` is not empty.
HtmlPiece TakeHtmlPiece(std::string_view* html);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_HTML_PIECES_H_
