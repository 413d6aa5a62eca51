#include "library/convert/html_spans.h"

#include <algorithm>
#include <cctype>
#include <utility>
#include <vector>

#include "base/status.h"
#include "base/strings.h"

namespace kvasir {
namespace {

using Look = SpanStyles::Look;

// It bounds the memory for a hostile file. With more, all classes are unknown.
constexpr size_t kMaxCssBytes = size_t{8} << 20;

// The first one that a style has counts. LibreOffice raises and lowers a text with `top`.
constexpr std::pair<std::string_view, Look> kLooksOfStyles[] = {
    {"line-through", Look::kStruck}, {":super", Look::kRaised},   {";top:-", Look::kRaised},
    {":sub;", Look::kLowered},       {";top:0.", Look::kLowered}, {";vertical-align", Look::kApart},
    {";position", Look::kApart},     {";display", Look::kApart},  {";float", Look::kApart},
    {";transform", Look::kApart},    {";margin", Look::kApart},   {";padding", Look::kApart}};

constexpr std::string_view kFormulaClasses[] = {"katex-html", "mjx-chtml", "MathJax_CHTML",
                                                "MathJax_Preview"};

Look LookOfStyle(std::string_view declarations) {
  std::string style = fmt::format(";{};", LowerCase(declarations));
  std::erase_if(style, [](unsigned char c) { return std::isspace(c) != 0; });
  style = ReplaceAll(style, "vertical-align:baseline", "");
  for (const auto& [mark, look] : kLooksOfStyles) {
    if (style.find(mark) != style.npos) return look;
  }
  return Look::kPlain;
}

// Null if it needs none.
const char* ElementOfLook(Look look) {
  if (look == Look::kFormula) return "span";
  if (look == Look::kStruck) return "del";
  if (look == Look::kRaised) return "sup";
  return look == Look::kLowered ? "sub" : nullptr;
}

// Such as "10" and "6", "5." and "2", or "10" and "-3".
bool WouldJoinNumbers(std::string_view before, std::string_view after) {
  if (before.ends_with('.') || before.ends_with(',')) before.remove_suffix(1);
  for (const std::string_view sign : {"-", "−", "–"}) {
    if (after.starts_with(sign)) after.remove_prefix(sign.size());
  }
  const auto is_digit = [](unsigned char c) { return std::isdigit(c) != 0; };
  return !before.empty() && !after.empty() && is_digit(before.back()) && is_digit(after.front());
}

}  // namespace

void SpanStyles::AddSheet(std::string_view css) {
  css_bytes_ += css.size();
  if (css_bytes_ > kMaxCssBytes) return classes_.clear();
  for (const std::string_view rule : SplitWords(css, "}")) {
    const size_t brace = rule.find('{');
    if (brace == rule.npos) continue;
    const Look look = LookOfStyle(rule.substr(brace + 1));
    std::string_view selectors = rule.substr(0, brace);
    selectors.remove_prefix(selectors.find_last_of("/;") + 1);  // A comment or an @import.
    for (const std::string_view whole : SplitWords(selectors, ",")) {
      std::string_view selector = Trim(whole);
      if (selector.starts_with("span")) selector.remove_prefix(4);
      if (!selector.starts_with('.')) continue;
      // The chapters of a book may use one name for different styles.
      Look& known = classes_.emplace(selector.substr(1), look).first->second;
      if (known != look) known = Look::kApart;
    }
  }
}

void SpanStyles::AddSheetsOfPage(std::string_view html) {
  while (!html.empty()) {
    if (const HtmlPiece piece = TakeHtmlPiece(&html); piece.name == "style")
      AddSheet(piece.content);
  }
}

Look SpanStyles::LookOf(const HtmlPiece& span) const {
  Look look = LookOfStyle(span.Attribute("style").value_or(""));
  // Such as the number of a printed page.
  if (span.Attribute("id") || span.Attribute("role") || span.Attribute("epub:type"))
    look = std::max(look, Look::kApart);
  for (const std::string_view name : SplitWords(span.Attribute("class").value_or(""), " \t\r\n")) {
    if (std::ranges::count(kFormulaClasses, name) > 0) return Look::kFormula;
    const auto found = classes_.find(name);
    look = std::max(look, found == classes_.end() ? Look::kApart : found->second);
  }
  return look;
}

std::string SpanStyles::WithoutSpans(std::string_view html) const {
  std::string plain;
  std::vector<Look> open;
  std::string_view last_text;
  bool is_apart = false;  // From the last text.
  while (!html.empty()) {
    const HtmlPiece piece = TakeHtmlPiece(&html);
    if (piece.name.empty()) {
      if (std::exchange(is_apart, false) && WouldJoinNumbers(last_text, piece.source)) plain += ' ';
      plain += last_text = piece.source;
    } else if (piece.name == "span" && !piece.source.ends_with("/>")) {
      open.push_back(LookOf(piece));
      is_apart |= open.back() == Look::kApart;
      if (const char* element = ElementOfLook(open.back()))
        plain += open.back() == Look::kFormula ? std::string(piece.source)
                                               : fmt::format("<{}>", element);
    } else if (piece.name == "/span" && !open.empty()) {
      is_apart |= open.back() == Look::kApart;
      if (const char* element = ElementOfLook(open.back())) plain += fmt::format("</{}>", element);
      open.pop_back();
    } else if (piece.name != "span" && piece.name != "/span") {
      plain += piece.source;
    }
  }
  return plain;
}

}  // namespace kvasir
