#include "library/convert/html_lists.h"

#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "base/status.h"
#include "base/strings.h"
#include "library/convert/html_pieces.h"

namespace kvasir {
namespace {

constexpr char kBullet = '-';

// The values of the attribute `type`, by their names in CSS.
constexpr std::pair<std::string_view, char> kLabelTypes[] = {
    {"decimal", '1'},     {"lower-alpha", 'a'}, {"lower-latin", 'a'}, {"upper-alpha", 'A'},
    {"upper-latin", 'A'}, {"lower-roman", 'i'}, {"upper-roman", 'I'}};

char LabelTypeOf(const HtmlPiece& tag, char otherwise) {
  const std::string style =
      LowerCase(tag.Attribute("style").value_or("")).append(tag.Attribute("class").value_or(""));
  for (const auto& [name, type] : kLabelTypes) {
    if (style.find(name) != style.npos) return type;
  }
  if (style.find("list-style-type") != style.npos || style.find("list-style:") != style.npos)
    return kBullet;
  const std::string_view type = tag.Attribute("type").value_or("");
  return type.size() == 1 && type.find_first_of("1aAiI") == 0 ? type.front() : otherwise;
}

std::optional<int64_t> NumberIn(const HtmlPiece& tag, std::string_view key) {
  const std::string_view text = Trim(tag.Attribute(key).value_or(""));
  return ParseNumber<int32_t>(text.substr(0, text.find_first_not_of("-0123456789")));
}

struct ItemLabel {
  static ItemLabel Of(char type, std::optional<int64_t> number) {
    if (type == kBullet || !number.has_value()) return {};
    // After z, pandoc begins with a again.
    const int64_t max_number = type == 'a' || type == 'A' ? 26 : 3999;
    if (type != '1' && (*number < 1 || *number > max_number)) return {};
    return {type, *number};
  }

  std::string StartTag() const {
    return type == kBullet ? "<ul>" : fmt::format(R"(<ol start="{}" type="{}">)", number, type);
  }
  const char* EndTag() const { return type == kBullet ? "</ul>" : "</ol>"; }
  bool operator==(const ItemLabel&) const = default;

  char type = kBullet;
  int64_t number = 0;
};

// Each method returns the HTML that replaces the tag.
class OpenList {
 public:
  std::string Begin(const HtmlPiece& tag) {
    if (tag.name != "ol") return std::string(tag.source);
    type_ = LabelTypeOf(tag, '1');
    step_ = tag.Attribute("reversed").has_value() ? -1 : 1;
    number_ = NumberIn(tag, "start");
    if (!number_.has_value() && step_ > 0) number_ = 1;
    counted_ = ItemLabel::Of(type_, number_);
    return counted_.StartTag();
  }

  std::string Item(const HtmlPiece& tag) {
    if (const std::optional<int64_t> value = NumberIn(tag, "value")) number_ = value;
    const ItemLabel label = ItemLabel::Of(LabelTypeOf(tag, type_), number_);
    std::string html = label == counted_ ? "" : counted_.EndTag() + label.StartTag();
    counted_ = label;
    if (label.type != kBullet) ++counted_.number;
    if (number_.has_value()) *number_ += step_;
    return html.append(tag.source);
  }

  const char* End() const { return counted_.EndTag(); }

 private:
  char type_ = kBullet;
  int step_ = 1;
  std::optional<int64_t> number_;  // The next item's. Unknown in a reversed list without a start.
  ItemLabel counted_;              // The label that pandoc would give the next item.
};

}  // namespace

std::string WithPlainLists(std::string_view html) {
  std::string plain;
  std::vector<OpenList> lists;
  while (!html.empty()) {
    const HtmlPiece piece = TakeHtmlPiece(&html);
    if ((piece.name == "ol" || piece.name == "ul") && !piece.source.ends_with("/>")) {
      plain += lists.emplace_back().Begin(piece);
    } else if (piece.name == "li" && !lists.empty()) {
      plain += lists.back().Item(piece);
    } else if ((piece.name == "/ol" || piece.name == "/ul") && !lists.empty()) {
      plain += lists.back().End();
      lists.pop_back();
    } else {
      plain += piece.source;
    }
  }
  return plain;
}

}  // namespace kvasir
