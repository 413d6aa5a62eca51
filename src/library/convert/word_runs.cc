#include "library/convert/word_runs.h"

#include <fmt/core.h>

#include <cstdint>
#include <pugixml.hpp>
#include <utility>

#include "base/strings.h"
#include "library/convert/office_archive.h"
#include "library/convert/word_styles.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

struct Tick {
  std::string_view font;
  uint32_t code;
  std::string_view sign;
};

constexpr Tick kTicks[] = {
    {"Wingdings", 0x6F, "☐"},   {"Wingdings", 0x71, "☐"},   {"Wingdings", 0xA8, "☐"},
    {"Wingdings", 0x78, "☒"},   {"Wingdings", 0xFD, "☒"},   {"Wingdings", 0xFE, "☑"},
    {"Wingdings", 0xFB, "✗"},   {"Wingdings", 0xFC, "✓"},   {"Wingdings 2", 0xA3, "☐"},
    {"Wingdings 2", 0x4F, "✗"}, {"Wingdings 2", 0x50, "✓"}, {"Wingdings 2", 0x51, "☒"},
    {"Wingdings 2", 0x52, "☑"}, {"Wingdings 2", 0x53, "☒"}, {"Wingdings 2", 0x54, "☒"}};

// Word often moves the codes of such fonts to this range.
constexpr uint32_t kSymbolCodes = 0xF000;

std::string_view TickWithCode(uint32_t code, std::string_view font) {
  for (const Tick& tick : kTicks) {
    if (font == tick.font && (code == tick.code || code == kSymbolCodes + tick.code))
      return tick.sign;
  }
  return {};
}

std::string TextBelow(pugi::xml_node root) {
  std::string text;
  for (const pugi::xml_node element : ElementsBelow(root)) {
    if (std::string_view(element.name()) == "w:t") text += element.text().get();
  }
  return text;
}

// `form` is a w:ffData, or null.
std::string ChoiceOfForm(pugi::xml_node form) {
  if (const pugi::xml_node box = form.child("w:checkBox"))
    return WordSwitch(box, "w:checked").value_or(WordSwitch(box, "w:default").value_or(false))
               ? "☒"
               : "☐";
  const pugi::xml_node list = form.child("w:ddList");
  int place = WordNumber(list, "w:result").value_or(WordNumber(list, "w:default").value_or(0));
  for (const pugi::xml_node entry : list.children("w:listEntry")) {
    if (place-- == 0) return entry.attribute("w:val").value();
  }
  return "";
}

// Empty unless the instruction is a link that leaves the document.
std::string_view AddressOfField(std::string_view instruction) {
  constexpr std::string_view kLink = "HYPERLINK ";
  instruction = TrimLeft(instruction);
  if (!StartsWithIgnoreCase(instruction, kLink)) return {};
  const std::string_view rest = TrimLeft(instruction.substr(kLink.size()));
  if (rest.starts_with('"')) return rest.substr(1, rest.find('"', 1) - 1);
  return rest.starts_with('\\') ? "" : rest.substr(0, rest.find(' '));
}

bool DescribesPicture(pugi::xml_node node) {
  return std::string_view(node.name()).ends_with(":docPr");
}

void ReplaceByText(pugi::xml_node element, const std::string& text) {
  pugi::xml_node run = element.parent();
  if (!text.empty()) SetWordText(run.insert_child_before("w:t", element), text);
  run.remove_child(element);
}

}  // namespace

std::string_view TickOf(std::string_view character, std::string_view font) {
  for (const Tick& tick : kTicks) {
    if (character == tick.sign) return tick.sign;
  }
  if (character.empty() || DecodeUtf8(character, 0).length != character.size()) return {};
  return TickWithCode(DecodeUtf8(character, 0).code_point, font);
}

void SetWordText(pugi::xml_node element, const std::string& text) {
  element.append_attribute("xml:space") = "preserve";
  element.text() = text.c_str();
}

std::string WordRuns::TakeFieldMark(pugi::xml_node mark) {
  const std::string_view type = mark.attribute("w:fldCharType").value();
  if (type == "begin") open_fields_.push_back({.choice = ChoiceOfForm(mark.child("w:ffData"))});
  if (type != "end" || open_fields_.empty()) return "";
  const Field field = std::move(open_fields_.back());
  open_fields_.pop_back();
  if (field.result.empty()) return field.choice;
  const std::string_view address = AddressOfField(field.instruction);
  return address.empty() || address == Trim(field.result) ? "" : fmt::format(" ({})", address);
}

void WordRuns::MakePlain(pugi::xml_node run, bool is_hidden) {
  const std::string font = run.child("w:rPr").child("w:rFonts").attribute("w:ascii").value();
  for (pugi::xml_node next = run.first_child(); !next.empty();) {
    const pugi::xml_node child = std::exchange(next, next.next_sibling());
    const std::string_view name = child.name();
    std::string_view tick;
    if (name == "w:fldChar") {
      ReplaceByText(child, TakeFieldMark(child));
    } else if (name == "w:instrText") {
      if (!open_fields_.empty()) open_fields_.back().instruction += child.text().get();
      run.remove_child(child);
    } else if (name == "w:ruby") {
      const std::string base = TextBelow(child.child("w:rubyBase")),
                        reading = TextBelow(child.child("w:rt"));
      ReplaceByText(child, reading.empty() ? base : fmt::format("{}({})", base, reading));
    } else if (name == "w:drawing" || name == "w:pict" || name == "w:object") {
      const std::string_view description =
          child.find_node(DescribesPicture).attribute("descr").value();
      ReplaceByText(child, description.empty() ? "" : fmt::format(" ({}) ", description));
    } else if (name == "w:sym") {
      const auto code = ParseNumber<uint32_t>(child.attribute("w:char").value(), 16);
      tick = TickWithCode(code.value_or(0), child.attribute("w:font").value());
    } else if (name == "w:t" && !is_hidden) {
      if (!open_fields_.empty()) open_fields_.back().result += child.text().get();
      tick = TickOf(child.text().get(), font);
    }
    if (!tick.empty()) ReplaceByText(child, std::string(tick));
  }
  if (is_hidden) run.remove_children();
}

}  // namespace kvasir
