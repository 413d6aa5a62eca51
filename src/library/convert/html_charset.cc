#include "library/convert/html_charset.h"

#include <algorithm>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "io/charset.h"
#include "library/convert/html_pieces.h"
#include "protocol/inline_file.h"

namespace kvasir {
namespace {

// The Encoding Standard's labels that iconv lacks or reads otherwise, beside those of DeclaredCharset.
// By BareName.
constexpr std::pair<std::string_view, const char*> kPageCharsets[] = {
    {"ascii", "windows-1252"},
    {"usascii", "windows-1252"},
    {"l1", "windows-1252"},
    {"xcp1252", "windows-1252"},
    {"xuserdefined", "windows-1252"},
    {"xcp1250", "windows-1250"},
    {"xcp1251", "windows-1251"},
    {"iso88598i", "iso-8859-8"},
    {"koi8", "koi8-r"},
    {"xmacroman", "macintosh"},
    {"xmaccyrillic", "mac-cyrillic"},
    {"xeucjp", "euc-jp"},
    {"windows949", "cp949"},
    {"xxbig5", "big5"}};

// The value after `key` and an equals sign. Otherwise empty.
std::string_view ValueInTag(std::string_view tag, std::string_view key) {
  for (size_t at = tag.find(key); at != std::string_view::npos; at = tag.find(key, at + 1)) {
    std::string_view rest = TrimLeft(tag.substr(at + key.size()));
    if (!rest.starts_with('=')) continue;
    rest.remove_prefix(std::min(rest.find_first_not_of("=\"' \t\r\n"), rest.size()));
    return rest.substr(0, rest.find_first_of("\"';/?> \t\r\n"));
  }
  return {};
}

// `page` is in lower case.
std::string_view LabelOfPage(std::string_view page) {
  for (std::string_view rest = page; !rest.empty();) {
    const HtmlPiece tag = TakeHtmlPiece(&rest);
    // The description of a page may speak of charsets.
    if (tag.name != "meta" || tag.Attribute("name").has_value()) continue;
    const std::string_view label = ValueInTag(tag.source, "charset");
    if (!label.empty()) return label;
  }
  return page.starts_with("<?xml") ? ValueInTag(page.substr(0, page.find('>')), "encoding") : "";
}

}  // namespace

StatusOr<std::string> PageAsUtf8(std::string bytes) {
  if (CheckUtf8(bytes).ok()) return DecodeCharset(std::move(bytes));
  std::string label(LabelOfPage(LowerCase(bytes)));
  // A declaration that can be read as ASCII is not in UTF-16, so the standard takes that for UTF-8.
  if (label.starts_with("utf-16")) label.clear();
  for (const auto& [alias, charset] : kPageCharsets) {
    if (BareName(label) == alias) label = charset;
  }
  return DecodeCharset(std::move(bytes), DeclaredCharset("charset=" + label));
}

}  // namespace kvasir
