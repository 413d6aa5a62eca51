#include "library/convert/word_styles.h"

#include <pugixml.hpp>

#include "base/strings.h"

namespace kvasir {

std::string_view WordValue(pugi::xml_node parent, const char* child) {
  return parent.child(child).attribute("w:val").value();
}

std::optional<int> WordNumber(pugi::xml_node parent, const char* child) {
  return ParseNumber<int>(WordValue(parent, child));
}

std::optional<bool> WordSwitch(pugi::xml_node parent, const char* child) {
  if (parent.child(child).empty()) return std::nullopt;
  const std::string_view value = WordValue(parent, child);
  return value != "0" && value != "false" && value != "off";
}

WordFormat WordFormat::Of(pugi::xml_node paragraph, pugi::xml_node run) {
  const pugi::xml_node numbering = paragraph.child("w:numPr");
  return {WordSwitch(run, "w:vanish"), WordNumber(numbering, "w:numId"),
          WordNumber(numbering, "w:ilvl")};
}

WordFormat WordFormat::Over(const WordFormat& base) const {
  return {is_hidden.has_value() ? is_hidden : base.is_hidden, list.has_value() ? list : base.list,
          level.has_value() ? level : base.level};
}

WordStyles::WordStyles(pugi::xml_node styles)
    : document_default_(
          WordFormat::Of({}, styles.first_element_by_path("w:docDefaults/w:rPrDefault/w:rPr"))) {
  for (const pugi::xml_node style : styles.children("w:style")) {
    const std::string id = style.attribute("w:styleId").value();
    styles_[id] = {WordFormat::Of(style.child("w:pPr"), style.child("w:rPr")),
                   std::string(WordValue(style, "w:basedOn"))};
    const std::string_view type = style.attribute("w:type").value();
    if (type == "paragraph" && style.attribute("w:default").as_bool())
      default_paragraph_style_ = id;
  }
  styles_.erase("");
}

WordFormat WordStyles::Named(std::string_view id) const {
  constexpr int kMaxBases = 32;  // Styles may be based on each other in a circle.
  WordFormat format;
  auto style = styles_.find(id);
  for (int count = 0; style != styles_.end() && count <= kMaxBases; ++count) {
    format = format.Over(style->second.format);
    style = styles_.find(style->second.base);
  }
  return format;
}

}  // namespace kvasir
