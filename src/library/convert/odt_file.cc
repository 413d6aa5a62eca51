#include "library/convert/odt_file.h"

#include <algorithm>
#include <memory>
#include <pugixml.hpp>
#include <set>
#include <string>
#include <utility>

#include "library/convert/office_archive.h"

namespace kvasir {
namespace {

// The elements with text within a paragraph that old releases of pandoc read. All others are fields.
constexpr std::string_view kElementsOfOldPandoc[] = {"text:span",
                                                     "text:a",
                                                     "text:note",
                                                     "text:sequence",
                                                     "text:bookmark-ref",
                                                     "text:reference-ref",
                                                     "text:bibliography-mark"};

bool IsOdtParagraph(std::string_view name) { return name == "text:p" || name == "text:h"; }

bool IsOdtField(pugi::xml_node element) {
  const std::string_view name = element.name(), parent = element.parent().name();
  const bool is_inline = IsOdtParagraph(parent) || parent == "text:span" || parent == "text:a";
  return is_inline && name.starts_with("text:") && !element.first_child().empty() &&
         std::ranges::count(kElementsOfOldPandoc, name) == 0;
}

// Empty if an old pandoc reads everything.
std::string_view WhatOldPandocMisreads(pugi::xml_node body) {
  for (const pugi::xml_node element : ElementsBelow(body)) {
    const std::string_view name = element.name(), parent = element.parent().name();
    if (name == "table:covered-table-cell") return "merged cells";
    if (name == "table:table-header-rows") return "header rows";
    if (name == "text:section") return "sections";
    if (name == "text:list" && parent == "table:table-cell") return "lists in cells";
    if (IsOdtField(element)) return "fields";
  }
  return {};
}

struct OdtStyles {
  std::set<std::string> hidden;
  // The list styles and their levels that show a bullet, or only their own number in digits.
  std::set<std::pair<std::string, int>> plain_levels;
};

void AddOdtStyles(pugi::xml_node root, OdtStyles* styles) {
  for (const pugi::xml_node element : ElementsBelow(root)) {
    const std::string_view name = element.name();
    const auto value = [&element](const char* attribute) {
      return std::string_view(element.attribute(attribute).value());
    };
    const bool is_plain_number = name == "text:list-level-style-number" &&
                                 value("style:num-format") == "1" &&
                                 value("style:num-prefix").empty() &&
                                 element.attribute("text:display-levels").as_int(1) == 1;
    const bool hides = name == "style:text-properties" && value("text:display") == "none";
    const bool inherits_hiding =
        name == "style:style" &&
        styles->hidden.contains(std::string(value("style:parent-style-name")));
    if (inherits_hiding) styles->hidden.emplace(value("style:name"));
    if (hides) styles->hidden.emplace(element.parent().attribute("style:name").value());
    if (is_plain_number)
      styles->plain_levels.emplace(element.parent().attribute("style:name").value(),
                                   element.attribute("text:level").as_int());
  }
  styles->hidden.erase("");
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

// `list_style` and `level` are those of the list around `parent`.
void MakeOdtPlain(pugi::xml_node parent, const OdtStyles& styles, const std::string& list_style,
                  int level) {
  for (pugi::xml_node next = parent.first_child(); !next.empty();) {
    pugi::xml_node child = std::exchange(next, next.next_sibling());
    const std::string_view name = child.name();
    const std::string style = child.attribute("text:style-name").value();
    const bool is_hidden =
        std::string_view(child.attribute("text:display").value()) == "none" ||
        child.attribute("text:is-hidden").as_bool() ||
        (styles.hidden.contains(style) && (name == "text:span" || IsOdtParagraph(name)));
    if (is_hidden) {
      parent.remove_child(child);
    } else if (name == "text:list") {
      const std::string& own_style = style.empty() ? list_style : style;
      const bool keeps_numbers =
          styles.plain_levels.contains({own_style, level + 1}) && CountsPlainly(child);
      // pandoc gives bullets to a list whose style it does not know.
      child.remove_attribute("text:style-name");
      child.append_attribute("text:style-name") =
          keeps_numbers ? own_style.c_str() : "without numbers";
      MakeOdtPlain(child, styles, own_style, level + 1);
    } else {
      MakeOdtPlain(child, styles, list_style, level);
    }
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
  MakeOdtPlain(body, styles, "", 0);
  return archive->Save();
}

}  // namespace kvasir
