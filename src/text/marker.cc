#include "text/marker.h"

#include <algorithm>
#include <utility>

#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kMaxTagBytes = 80;
constexpr size_t kMaxToolNameBytes = 128;

bool IsDigitByte(char c) { return c >= '0' && c <= '9'; }
bool IsIdByte(char c) { return IsWordByte(c) || c == '-'; }
bool IsNameByte(char c) { return IsIdByte(c) || c == '.'; }

// The length of the tag that `text` begins with, or 0.
size_t TagSize(std::string_view text) {
  text = text.substr(0, kMaxTagBytes);
  if (text.size() < 3 || IsBlank(text[1])) return 0;
  size_t end = std::string_view::npos;
  if (text[0] == '<') end = text.find_first_of("<>\n", 1);
  if (text[0] == '[') end = text.find_first_not_of("ABCDEFGHIJKLMNOPQRSTUVWXYZ_/ ", 1);
  if (end == std::string_view::npos || end < 2) return 0;
  return text[end] == (text[0] == '<' ? '>' : ']') ? end + 1 : 0;
}

size_t UnitSize(std::string_view text) {
  if (const size_t size = TagSize(text)) return size;
  size_t size = 0;
  for (const auto belongs : {IsWordByte, IsBlank}) {
    while (size < text.size() && belongs(text[size])) ++size;
    if (size > 0) return size;
  }
  return DecodeUtf8(text, 0).length;
}

// Follows one marker through a text.
class MarkerWalk {
 public:
  MarkerWalk(const MarkedText& text, size_t at) : text_(text) { match_.end = at; }

  MarkerMatch Follow(std::string_view given) {
    const std::string_view marker = Trim(given);
    match_.fit = Fit::kYes;
    for (size_t i = 0; i < marker.size() && match_.fit == Fit::kYes; ++i) {
      const char c = marker[i];
      if (!text_.exact && i > 0 && MayHaveSpace(marker[i - 1], c)) {
        match_.end = text_.SkipSpace(match_.end);
      }
      if (text_.exact || !IsBlank(c)) match_.fit = Take(marker, i);
    }
    // White space behind a word ends it: ">>>all\n" is not the beginning of ">>>allocate".
    if (match_.fit == Fit::kYes && !marker.empty() && IsBlank(given.back()) &&
        IsWordByte(marker.back())) {
      match_.fit = Ends(match_.end, IsIdByte);
    }
    return match_;
  }

 private:
  static bool MayHaveSpace(char before, char next) {
    if (IsBlank(next)) return false;
    return IsBlank(before) || next == '<' || ((before == '>' || before == ']') && next != '>');
  }

  Fit Take(std::string_view marker, size_t i) {
    const char c = marker[i];
    const char next = i + 1 == marker.size() ? '\n' : marker[i + 1];
    if (c == kNameSlot) return text_.any_name ? TakeAnyName(next) : TakeName();
    if (c == kWordSlot) return TakeRun(IsIdByte, kMaxGapBytes, &match_.word);
    std::string_view number;
    if (c == kNumberSlot) return TakeRun(IsDigitByte, kMaxGapBytes, &number);
    if (c != kKeySlot) return MatchBytes(text_, match_.end++, {&c, 1});
    // A key that no tag announces could be any text, such as the rest of a string.
    const std::string_view punctuation = i == 0 ? "\n<>\"'(){}," : "\n<>";
    const auto in_key = [&](char byte) {
      return byte != next && (text_.exact || punctuation.find(byte) == std::string_view::npos);
    };
    const Fit fit = TakeRun(in_key, kMaxKeyBytes, &match_.key);
    if (!text_.exact) match_.key = Trim(match_.key);
    return fit;
  }

  template <typename Belongs>
  Fit Ends(size_t at, Belongs belongs) const {
    if (at >= text_.bytes.size()) return text_.ended ? Fit::kYes : Fit::kUndecided;
    return belongs(text_.bytes[at]) ? Fit::kNo : Fit::kYes;
  }

  template <typename Belongs>
  Fit TakeRun(Belongs belongs, size_t max_bytes, std::string_view* run) {
    const size_t begin = match_.end;
    while (match_.end - begin < max_bytes && Ends(match_.end, belongs) == Fit::kNo) ++match_.end;
    *run = text_.bytes.substr(begin, match_.end - begin);
    const Fit fit = Ends(match_.end, belongs);
    return fit == Fit::kYes && run->empty() ? Fit::kNo : fit;
  }

  // Takes the longest name, because one name may begin with another.
  Fit TakeName() {
    const size_t begin = match_.end;
    Fit found = Fit::kNo;
    for (size_t i = 0; i < text_.names.size(); ++i) {
      const size_t end = begin + text_.names[i].size();
      Fit fit = MatchBytes(text_, begin, text_.names[i]);
      if (fit == Fit::kYes) fit = Ends(end, IsIdByte);
      if (fit == Fit::kUndecided) return fit;
      if (fit == Fit::kNo || end <= match_.end) continue;
      found = fit;
      match_.name = i;
      match_.end = end;
    }
    return found;
  }

  Fit TakeAnyName(char next) {
    MarkerWalk other = *this;
    const Fit known = TakeName();
    const Fit fit = other.TakeRun([next](char byte) { return byte != next && IsNameByte(byte); },
                                  kMaxToolNameBytes, &other.match_.other_name);
    if (known == Fit::kUndecided || fit == Fit::kUndecided) return Fit::kUndecided;
    if (fit == Fit::kNo || other.match_.end <= match_.end) return known;
    match_ = other.match_;
    return fit;
  }

  const MarkedText& text_;
  MarkerMatch match_;
};

}  // namespace

std::string MarkerOf(std::string_view text) {
  constexpr std::pair<std::string_view, char> kSlots[] = {
      {"$name", kNameSlot}, {"$key", kKeySlot}, {"$word", kWordSlot}, {"$number", kNumberSlot}};
  std::string marker(text);
  for (const auto& [name, slot] : kSlots) marker = ReplaceAll(marker, name, {&slot, 1});
  return marker;
}

bool IsSlot(char c) { return c >= kNameSlot && c <= kNumberSlot; }
bool IsBlank(char c) { return c == ' ' || c == '\n' || c == '\t' || c == '\r'; }
bool IsWordByte(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || IsDigitByte(c) || c == '_';
}

bool IsToolName(std::string_view name) {
  return !name.empty() && name.size() <= kMaxToolNameBytes && std::ranges::all_of(name, IsNameByte);
}

std::vector<std::string_view> UnitsOf(std::string_view marker) {
  std::vector<std::string_view> units;
  while (!marker.empty()) {
    units.push_back(marker.substr(0, UnitSize(marker)));
    marker.remove_prefix(units.back().size());
  }
  return units;
}

bool IsTag(std::string_view unit) { return !unit.empty() && TagSize(unit) == unit.size(); }

std::string_view ThroughFirstTag(std::string_view marker) {
  size_t size = 0;
  for (const std::string_view unit : UnitsOf(marker)) {
    size += unit.size();
    if (IsTag(unit)) break;
  }
  return marker.substr(0, size);
}

std::string_view BeforeFirstSlot(std::string_view marker) {
  return {marker.begin(), std::find_if(marker.begin(), marker.end(), IsSlot)};
}

size_t MarkedText::SkipSpace(size_t at) const {
  const size_t limit = std::min(bytes.size(), at + kMaxGapBytes);
  while (at < limit && IsBlank(bytes[at])) ++at;
  return at;
}

MarkerMatch MatchMarker(const MarkedText& text, size_t at, std::string_view marker) {
  return MarkerWalk(text, at).Follow(marker);
}

Fit MatchBytes(const MarkedText& text, size_t at, std::string_view bytes) {
  const std::string_view found = text.bytes.substr(std::min(at, text.bytes.size()), bytes.size());
  if (found == bytes) return Fit::kYes;
  return !text.ended && bytes.starts_with(found) ? Fit::kUndecided : Fit::kNo;
}

}  // namespace kvasir
