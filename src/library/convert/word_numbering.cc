#include "library/convert/word_numbering.h"

#include <fmt/core.h>

#include <pugixml.hpp>

#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Larger numbers are written as digits, so that a label stays short.
constexpr int64_t kMaxRomanNumber = 3999, kMaxLetteredNumber = 780;
constexpr size_t kMaxLabelBytes = 200;

std::string RomanNumber(int64_t number) {
  constexpr std::pair<int, std::string_view> kSigns[] = {
      {1000, "M"}, {900, "CM"}, {500, "D"}, {400, "CD"}, {100, "C"}, {90, "XC"}, {50, "L"},
      {40, "XL"},  {10, "X"},   {9, "IX"},  {5, "V"},    {4, "IV"},  {1, "I"}};
  std::string text;
  for (const auto& [value, sign] : kSigns) {
    for (; number >= value; number -= value) text += sign;
  }
  return text;
}

// After "z" come "aa" and "bb".
std::string LetteredNumber(int64_t number, char first_letter) {
  constexpr int kLetterCount = 26;
  std::string text(static_cast<size_t>((number - 1) / kLetterCount + 1),
                   static_cast<char>(first_letter + (number - 1) % kLetterCount));
  return text;
}

std::string ShortValue(std::string_view value) {
  return RepairUtf8(value.substr(0, kMaxLabelBytes));
}

}  // namespace

WordNumbering::Level WordNumbering::LevelFrom(pugi::xml_node level, int number) {
  const bool is_hidden = WordSwitch(level.child("w:rPr"), "w:vanish").value_or(false);
  return {.pattern = is_hidden ? "" : ShortValue(WordValue(level, "w:lvlText")),
          .format = ShortValue(WordValue(level, "w:numFmt")),
          .font = ShortValue(level.child("w:rPr").child("w:rFonts").attribute("w:ascii").value()),
          .style = std::string(WordValue(level, "w:pStyle")),
          .start = WordNumber(level, "w:start").value_or(0),
          .restarting_levels = WordNumber(level, "w:lvlRestart").value_or(number),
          .has_only_digits = WordSwitch(level, "w:isLgl").value_or(false)};
}

WordNumbering::WordNumbering(pugi::xml_node numbering, const WordStyles& styles) {
  std::map<int, int> linked_lists;  // A definition may only point to the list of a style.
  for (const pugi::xml_node definition : numbering.children("w:abstractNum")) {
    const int id = definition.attribute("w:abstractNumId").as_int();
    for (const pugi::xml_node level : definition.children("w:lvl")) {
      const int number = level.attribute("w:ilvl").as_int();
      definitions_[id][number] = LevelFrom(level, number);
    }
    if (const std::optional<int> list = styles.Named(WordValue(definition, "w:numStyleLink")).list)
      linked_lists[id] = *list;
  }
  for (const pugi::xml_node element : numbering.children("w:num")) {
    List& list = lists_[element.attribute("w:numId").as_int()];
    list.definition = WordNumber(element, "w:abstractNumId").value_or(-1);
    for (const pugi::xml_node change : element.children("w:lvlOverride")) {
      const int number = change.attribute("w:ilvl").as_int();
      if (const pugi::xml_node level = change.child("w:lvl"))
        list.own_levels[number] = LevelFrom(level, number);
      if (const std::optional<int> start = WordNumber(change, "w:startOverride"))
        list.own_starts[number] = *start;
    }
  }
  lists_.erase(0);
  for (auto& [id, list] : lists_) {
    const auto link = linked_lists.find(list.definition);
    if (link != linked_lists.end() && lists_.contains(link->second))
      list.definition = lists_.at(link->second).definition;
  }
}

const WordNumbering::Level& WordNumbering::LevelOf(const List& list, int number) const {
  static const Level none;
  if (list.own_levels.contains(number)) return list.own_levels.at(number);
  const auto definition = definitions_.find(list.definition);
  if (definition == definitions_.end() || !definition->second.contains(number)) return none;
  return definition->second.at(number);
}

std::string WordNumbering::Spelled(int64_t number, const std::string& format) {
  if (format == "none" || format == "bullet") return "";
  if (format == "decimalZero") return fmt::format("{:02}", number);
  if (number >= 1 && number <= kMaxRomanNumber) {
    if (format == "upperRoman") return RomanNumber(number);
    if (format == "lowerRoman") return LowerCase(RomanNumber(number));
  }
  if (number >= 1 && number <= kMaxLetteredNumber) {
    if (format == "upperLetter") return LetteredNumber(number, 'A');
    if (format == "lowerLetter") return LetteredNumber(number, 'a');
  }
  if (!format.empty() && !format.starts_with("decimal")) unknown_format_ = format;
  return std::to_string(number);
}

std::optional<WordLabel> WordNumbering::Count(const WordFormat& format, std::string_view style,
                                              int story) {
  const auto found = lists_.find(format.list.value_or(0));
  if (found == lists_.end()) return std::nullopt;
  const auto& [list_id, list] = *found;
  int number = format.level.value_or(0);
  for (int other = 0; other < kLevelCount && !format.level.has_value(); ++other) {
    if (!style.empty() && LevelOf(list, other).style == style) number = other;
  }
  if (number < 0 || number >= kLevelCount) return std::nullopt;

  auto& counters = counters_[{story, list.definition}];
  std::array<int64_t, kLevelCount> values = {};
  for (int other = 0; other < kLevelCount; ++other) {
    std::optional<int64_t>& counter = counters[static_cast<size_t>(other)];
    const bool has_own_start = list.own_starts.contains(other);
    const int64_t start = has_own_start ? list.own_starts.at(other) : LevelOf(list, other).start;
    if (other == number) {
      const bool is_first = begun_.emplace(story, list_id, number).second;
      counter = counter.has_value() && !(is_first && has_own_start) ? *counter + 1 : start;
    } else if (other < number) {
      counter = counter.value_or(start);  // A list that begins with 1.1 goes on with 2.
    } else if (number < LevelOf(list, other).restarting_levels) {
      counter.reset();
    }
    values[static_cast<size_t>(other)] = counter.value_or(start);
  }

  const Level& level = LevelOf(list, number);
  WordLabel label = {number, level.format == "bullet", level.pattern, level.font};
  for (int other = 0; other < kLevelCount; ++other) {
    const std::string place = fmt::format("%{}", other + 1);
    if (level.pattern.find(place) == std::string::npos) continue;
    const std::string& own_format = LevelOf(list, other).format;
    const bool takes_digits = level.has_only_digits && own_format != "decimalZero";
    label.text = ReplaceAll(
        label.text, place,
        Spelled(values[static_cast<size_t>(other)], takes_digits ? "decimal" : own_format));
  }
  label.text = ShortValue(label.text);
  return label;
}

}  // namespace kvasir
