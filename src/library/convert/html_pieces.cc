#include "library/convert/html_pieces.h"

#include <algorithm>
#include <cctype>
#include <utility>

#include "base/strings.h"

namespace kvasir {
namespace {

// `count` may be npos.
std::string_view TakeBytes(std::string_view* text, size_t count) {
  const std::string_view taken = text->substr(0, count);
  text->remove_prefix(taken.size());
  return taken;
}

// Removes the next attribute from the rest of a tag, and returns its name and its value.
std::pair<std::string_view, std::string_view> TakeAttribute(std::string_view* tag) {
  TakeBytes(tag, tag->find_first_not_of(" \t\r\n/"));
  const std::string_view name = TakeBytes(tag, tag->find_first_of(" \t\r\n/=>"));
  *tag = TrimLeft(*tag);
  if (!tag->starts_with('=')) return {name, {}};
  *tag = TrimLeft(tag->substr(1));
  if (!tag->starts_with('"') && !tag->starts_with('\''))
    return {name, TakeBytes(tag, tag->find_first_of(" \t\r\n>"))};
  const std::string_view quote = TakeBytes(tag, 1);
  const std::string_view value = TakeBytes(tag, tag->find(quote));
  TakeBytes(tag, 1);
  return {name, value};
}

bool IsAtEndOfTag(std::string_view rest) { return rest.empty() || rest.starts_with('>'); }

bool BeginsWithTag(std::string_view html) {
  const size_t name_at = html.starts_with("</") ? 2 : 1;
  return html.starts_with('<') && name_at < html.size() &&
         std::isalpha(static_cast<unsigned char>(html[name_at])) != 0;
}

size_t FindEndTag(std::string_view html, std::string_view name) {
  size_t at = html.find("</");
  while (at != html.npos && !StartsWithIgnoreCase(html.substr(at + 2), name))
    at = html.find("</", at + 2);
  return at;
}

}  // namespace

std::optional<std::string_view> HtmlPiece::Attribute(std::string_view key) const {
  for (std::string_view rest = source.substr(1 + name.size()); !IsAtEndOfTag(rest);) {
    const auto [found, value] = TakeAttribute(&rest);
    if (EqualsIgnoreCase(found, key)) return value;
  }
  return std::nullopt;
}

HtmlPiece TakeHtmlPiece(std::string_view* html) {
  if (html->starts_with("<!--")) {
    const size_t end_at = std::min(html->find("-->"), html->size());
    return {TakeBytes(html, end_at + 3), "!--"};
  }
  if (html->starts_with("<![CDATA[")) return {TakeBytes(html, html->find("]]>"))};
  if (!BeginsWithTag(*html)) return {TakeBytes(html, html->find('<', 1))};
  std::string_view rest = html->substr(1);
  HtmlPiece tag = {{}, LowerCase(TakeBytes(&rest, rest.find_first_of(" \t\r\n/>", 1)))};
  while (!IsAtEndOfTag(rest)) TakeAttribute(&rest);
  TakeBytes(&rest, 1);
  const bool is_empty = html->substr(0, html->size() - rest.size()).ends_with("/>");
  if (!is_empty && (tag.name == "script" || tag.name == "style" || tag.name == "textarea"))
    tag.content = TakeBytes(&rest, FindEndTag(rest, tag.name));
  tag.source = TakeBytes(html, html->size() - rest.size());
  return tag;
}

}  // namespace kvasir
