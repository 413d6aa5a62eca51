#include "library/convert/word_runs.h"

#include <fmt/core.h>

#include <algorithm>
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

bool IsFieldOf(std::string_view instruction, std::initializer_list<std::string_view> kinds) {
  instruction = TrimLeft(instruction);
  const std::string_view kind = instruction.substr(0, instruction.find(' '));
  return std::ranges::any_of(kinds,
                             [kind](std::string_view one) { return EqualsIgnoreCase(kind, one); });
}

// Empty for the font Symbol, which pandoc knows.
std::string TextOfSymbol(pugi::xml_node symbol) {
  constexpr uint32_t kRightArrow = 0xE0, kFirstSurrogate = 0xD800;
  const uint32_t code = ParseNumber<uint32_t>(symbol.attribute("w:char").value(), 16).value_or(0);
  const std::string_view font = symbol.attribute("w:font").value();
  if (font == "Symbol") return "";
  if (const std::string_view tick = TickWithCode(code, font); !tick.empty())
    return std::string(tick);
  if (font == "Wingdings" && code % kSymbolCodes == kRightArrow) return "→";
  if (code < ' ' || code >= kFirstSurrogate || font.find("dings") != std::string_view::npos)
    return std::string(kReplacementUtf8);
  std::string text;
  AppendUtf8(code, &text);
  return text;
}

// pandoc knows only one of the two ways to raise a run.
void MarkRaised(pugi::xml_node properties) {
  const bool is_raised =
      WordNumber(properties, "w:position").value_or(0) > 0 && !properties.child("w:sz").empty();
  if (is_raised && properties.child("w:vertAlign").empty())
    properties.append_child("w:vertAlign").append_attribute("w:val") = "superscript";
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

bool IsSilentField(std::string_view instruction) { return IsFieldOf(instruction, {"SET", "ASK"}); }

void SetWordText(pugi::xml_node element, const std::string& text) {
  element.append_attribute("xml:space") = "preserve";
  element.text() = text.c_str();
}

std::string WordRuns::TakeFieldMark(pugi::xml_node mark) {
  const std::string_view type = mark.attribute("w:fldCharType").value();
  if (type == "begin") {
    const bool is_hidden =
        !open_fields_.empty() && !(shows_runs() && open_fields_.back().has_result);
    open_fields_.push_back(
        {.choice = ChoiceOfForm(mark.child("w:ffData")), .is_hidden = is_hidden});
  }
  if (open_fields_.empty()) return "";
  if (type == "separate") {
    open_fields_.back().has_result = true;
    open_fields_.back().is_hidden |= IsSilentField(open_fields_.back().instruction);
  }
  if (type != "end") return "";
  const Field field = std::move(open_fields_.back());
  open_fields_.pop_back();
  if (field.is_hidden) return "";
  const bool is_drawn = IsFieldOf(
      field.instruction, {"SYMBOL", "EQ", "LISTNUM", "AUTONUM", "AUTONUMLGL", "AUTONUMOUT"});
  if (field.result.empty()) return is_drawn ? std::string(kReplacementUtf8) : field.choice;
  const std::string_view address = AddressOfField(field.instruction);
  return address.empty() || address == Trim(field.result) ? "" : fmt::format(" ({})", address);
}

void WordRuns::MakePlain(pugi::xml_node run, bool is_hidden) {
  const std::string font = run.child("w:rPr").child("w:rFonts").attribute("w:ascii").value();
  for (pugi::xml_node next = run.first_child(); !next.empty();) {
    const pugi::xml_node child = std::exchange(next, next.next_sibling());
    const std::string_view name = child.name();
    std::string sign;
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
      sign = TextOfSymbol(child);
    } else if (name == "w:t" && !shows_runs()) {
      run.remove_child(child);
    } else if (name == "w:t" && !is_hidden) {
      if (!open_fields_.empty()) open_fields_.back().result += child.text().get();
      sign = TickOf(child.text().get(), font);
    }
    if (!sign.empty()) ReplaceByText(child, sign);
  }
  MarkRaised(run.child("w:rPr"));
  if (is_hidden) run.remove_children();
}

}  // namespace kvasir
