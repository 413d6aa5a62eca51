#include "library/convert/odt_file.h"

#include <algorithm>
#include <map>
#include <memory>
#include <pugixml.hpp>
#include <set>
#include <string>
#include <utility>

#include "library/convert/office_archive.h"
#include "library/convert/symbol_font.h"

namespace kvasir {
namespace {

// Within a paragraph, all other elements with content are fields. pandoc reads these, or rightly drops them.
constexpr std::string_view kInlineElements[] = {"text:span",
                                                "text:a",
                                                "text:note",
                                                "text:sequence",
                                                "text:bookmark-ref",
                                                "text:reference-ref",
                                                "text:bibliography-mark",
                                                "text:number",
                                                "text:script",
                                                "text:ruby-text"};

bool IsOdtParagraph(std::string_view name) { return name == "text:p" || name == "text:h"; }

bool IsOdtField(pugi::xml_node element) {
  const std::string_view name = element.name(), parent = element.parent().name();
  const bool is_inline = IsOdtParagraph(parent) || parent == "text:span" || parent == "text:a";
  return is_inline && name.starts_with("text:") && !element.first_child().empty() &&
         std::ranges::count(kInlineElements, name) == 0;
}

// Empty if an old pandoc reads everything.
std::string_view WhatOldPandocMisreads(pugi::xml_node body) {
  for (const pugi::xml_node element : ElementsBelow(body)) {
    const std::string_view name = element.name(), parent = element.parent().name();
    if (name == "table:covered-table-cell") return "merged cells";
    if (name == "table:table-header-rows") return "header rows";
    if (name == "text:section") return "sections";
    if (name == "text:list" && parent == "table:table-cell") return "lists in cells";
    if (name == "text:h" && parent == "table:table-cell") return "headings in cells";
    if (name == "table:table" && parent == "table:table-cell") return "tables in cells";
    if (name == "table:table-cell" &&
        element.attribute("table:number-columns-repeated").as_int() > 1)
      return "repeated cells";
    if (IsOdtField(element)) return "fields";
  }
  return {};
}

struct OdtStyles {
  std::set<std::string> hidden;
  std::map<std::string, bool> has_symbol_font;        // For the styles that name a font.
  std::map<std::string, std::set<int>> plain_levels;  // By list style.
};

// Whether a level of a list style shows only its own number, in digits.
bool IsPlainLevel(pugi::xml_node level) {
  return std::string_view(level.name()) == "text:list-level-style-number" &&
         std::string_view(level.attribute("style:num-format").value()) == "1" &&
         std::string_view(level.attribute("style:num-prefix").value()).empty() &&
         level.attribute("text:display-levels").as_int(1) == 1;
}

void AddOdtStyles(pugi::xml_node root, OdtStyles* styles) {
  for (const pugi::xml_node style : root.children()) {
    const std::string name = style.attribute("style:name").value();
    if (name.empty()) continue;
    const std::string_view display =
        style.child("style:text-properties").attribute("text:display").value();
    const bool has_hidden_base =
        styles->hidden.contains(style.attribute("style:parent-style-name").value());
    if (display == "none" || (display.empty() && has_hidden_base)) styles->hidden.insert(name);
    const std::string_view font =
        style.child("style:text-properties").attribute("style:font-name").value();
    const auto base =
        styles->has_symbol_font.find(style.attribute("style:parent-style-name").value());
    if (!font.empty()) {
      // A second declaration of a font gets a number.
      styles->has_symbol_font[name] = font.substr(0, font.find_first_of("0123456789")) == "Symbol";
    } else if (base != styles->has_symbol_font.end()) {
      styles->has_symbol_font[name] = base->second;
    }
    for (const pugi::xml_node level : style.children()) {
      if (IsPlainLevel(level))
        styles->plain_levels[name].insert(level.attribute("text:level").as_int());
    }
  }
}

// pandoc counts a list's items from its start, whatever came before. So does a reader of such a list.
bool CountsPlainly(pugi::xml_node list) {
  if (list.attribute("text:continue-numbering").as_bool() ||
      !list.attribute("text:continue-list").empty())
    return false;
  const auto is_element = [](pugi::xml_node node) { return node.type() == pugi::node_element; };
  const auto is_plain = [&is_element](pugi::xml_node item) {
    if (!is_element(item)) return true;
    return std::string_view(item.name()) == "text:list-item" &&
           item.attribute("text:start-value").empty() &&
           item.attribute("text:style-override").empty() &&
           std::string_view(item.find_child(is_element).name()) == "text:p";
  };
  return std::all_of(list.begin(), list.end(), is_plain);
}

// Where an element lies.
struct OdtPlace {
  std::string list_style = {};
  int list_level = 0;
  bool has_symbol_font = false;
  pugi::xml_node paragraph = {};  // Or the outermost drawing, if that lies in no paragraph.
};

// Whether the element has a field that hides the whole paragraph.
bool HidesParagraph(pugi::xml_node element) {
  return std::any_of(element.begin(), element.end(), [](pugi::xml_node child) {
    const std::string_view name = child.name();
    return name == "text:span"
               ? HidesParagraph(child)
               : name == "text:hidden-paragraph" && child.attribute("text:is-hidden").as_bool();
  });
}

bool IsOdtHidden(pugi::xml_node element, const OdtStyles& styles) {
  const std::string_view name = element.name();
  if (IsOdtParagraph(name) && HidesParagraph(element)) return true;
  if (name == "text:span" || IsOdtParagraph(name))
    return styles.hidden.contains(element.attribute("text:style-name").value());
  return std::string_view(element.attribute("text:display").value()) == "none" ||
         element.attribute("text:is-hidden").as_bool();
}

constexpr const char* kBulletStyle = "Kvasir_bullets";

// pandoc takes the first level's bullet for the deeper ones too.
void AddBulletStyle(pugi::xml_node content) {
  if (content.attribute("xmlns:style").empty())
    content.append_attribute("xmlns:style") = "urn:oasis:names:tc:opendocument:xmlns:style:1.0";
  pugi::xml_node styles = content.child("office:automatic-styles");
  if (styles.empty()) styles = content.prepend_child("office:automatic-styles");
  pugi::xml_node style = styles.append_child("text:list-style");
  style.append_attribute("style:name") = kBulletStyle;
  style.append_child("text:list-level-style-bullet").append_attribute("text:level") = 1;
}

// A list whose numbers pandoc could get wrong gets bullets.
void ChooseListStyle(pugi::xml_node list, const OdtStyles& styles, OdtPlace* place) {
  constexpr size_t kMaxStyleBytes = 200;
  const std::string_view own_style = list.attribute("text:style-name").value();
  if (!own_style.empty()) place->list_style = own_style.substr(0, kMaxStyleBytes);
  ++place->list_level;
  const auto levels = styles.plain_levels.find(place->list_style);
  const bool keeps_numbers = levels != styles.plain_levels.end() &&
                             levels->second.contains(place->list_level) && CountsPlainly(list);
  list.remove_attribute("text:style-name");
  list.append_attribute("text:style-name") =
      keeps_numbers ? place->list_style.c_str() : kBulletStyle;
}

// pandoc drops the tabs, blanks and line ends directly within a link, and so would join numbers.
void WrapInSpan(pugi::xml_node link) {
  pugi::xml_node span = link.prepend_child("text:span");
  while (const pugi::xml_node next = span.next_sibling()) span.append_move(next);
}

void MakeOdtPlain(pugi::xml_node parent, const OdtStyles& styles, const OdtPlace& place) {
  const bool is_drawing = std::string_view(parent.name()).starts_with("draw:");
  for (pugi::xml_node next = parent.first_child(); !next.empty();) {
    pugi::xml_node child = std::exchange(next, next.next_sibling());
    const std::string_view name = child.name();
    if (name == "draw:image" || IsOdtHidden(child, styles)) {
      parent.remove_child(child);
      continue;
    }
    // pandoc drops the text of frames and shapes, and some fields in every release.
    const bool leaves_drawing = is_drawing && (name.starts_with("text:") || name == "table:table");
    if (leaves_drawing) place.paragraph.parent().insert_move_before(child, place.paragraph);
    OdtPlace within = place;
    if (leaves_drawing) within.paragraph = {};
    if (IsOdtParagraph(name)) within.has_symbol_font = false;
    const auto font = styles.has_symbol_font.find(child.attribute("text:style-name").value());
    if (font != styles.has_symbol_font.end()) within.has_symbol_font = font->second;
    if (child.type() == pugi::node_pcdata && place.has_symbol_font)
      child.set_value(TextInSymbolFont(child.value()).c_str());
    if (IsOdtParagraph(name) || (name.starts_with("draw:") && place.paragraph.empty()))
      within.paragraph = child;
    if (name == "text:list") {
      ChooseListStyle(child, styles, &within);
    } else if (name == "text:a") {
      WrapInSpan(child);
    } else if (IsOdtField(child) || name == "text:bookmark-ref" || name == "text:reference-ref") {
      child.set_name("text:span");
    }
    MakeOdtPlain(child, styles, within);
  }
}

}  // namespace

StatusOr<std::string> PlainOdtFile(std::string_view odt, const ProgramRelease& pandoc) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<OfficeArchive> archive, OfficeArchive::Open(odt));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node content, archive->Part("content.xml"));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node common_styles, archive->Part("styles.xml"));
  const pugi::xml_node body = content.child("office:body");
  if (body.child("office:text").empty())
    return InvalidArgument("it is no text document; save it as .odt");
  const std::string_view misread = pandoc.IsOld() ? WhatOldPandocMisreads(body) : "";
  if (!misread.empty())
    return Unimplemented("{} misreads its {}; {}", pandoc.Name(), misread, pandoc.HowToUpgrade());
  OdtStyles styles;
  AddOdtStyles(common_styles.child("office:styles"), &styles);
  AddOdtStyles(content.child("office:automatic-styles"), &styles);
  AddBulletStyle(content);
  MakeOdtPlain(body, styles, {});
  return archive->Save();
}

}  // namespace kvasir
