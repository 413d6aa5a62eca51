#include "text/chat/call_members.h"

#include <algorithm>
#include <array>
#include <functional>
#include <utility>

#include "text/chat/call_escapes.h"
#include "text/chat/call_json.h"
#include "text/chat/members.h"
#include "text/grammar/schema_reader.h"
#include "text/jinja/json.h"

namespace kvasir {

bool HasOwnLiterals(const MemberSyntax& members) { return members.quote.size() > 1; }

MemberReader::MemberReader(CallForm form, const jinja::Value& parameters,
                           bool quotes_untyped_numbers)
    : form_(std::move(form)), quotes_untyped_numbers_(quotes_untyped_numbers), types_(parameters) {
  // A key may begin with the same tag.
  const std::string_view close = TrimLeft(form_.close);
  while (call_end_.size() < close.size() && form_.members.key.starts_with(call_end_)) {
    call_end_ += ThroughFirstTag(close.substr(call_end_.size()));
  }
  BeginLevel(/*is_array=*/false);
}

void MemberReader::BeginLevel(bool is_array) {
  std::vector<std::string_view> keys = types_.Keys();
  std::optional<std::vector<std::string>> unused;
  if (!keys.empty()) unused.emplace(keys.begin(), keys.end());
  if (is_array) unused.emplace(1, form_.members.item);
  std::erase_if(keys, [](std::string_view key) {
    return key.find_first_of("<>\"'(){},:=") == std::string_view::npos ||
           std::any_of(key.begin(), key.end(), IsSlot);
  });
  std::sort(keys.begin(), keys.end(), std::greater<>());
  levels_.push_back({types_, is_array, std::move(keys), 0, std::move(unused)});
  json_ += is_array ? '[' : '{';
  state_ = State::kKey;
}

Fit MemberReader::Read(const MarkedText& text, size_t* at) {
  while (state_ != State::kDone) {
    const Fit step = Step(text, at);
    if (step != Fit::kYes) return step;
  }
  return Fit::kYes;
}

Fit MemberReader::Step(const MarkedText& text, size_t* at) {
  if (state_ == State::kKey) return StepKey(text, at);
  if (state_ == State::kValue) return StepValue(text, at);
  if (state_ == State::kBrackets) return StepBrackets(text, at);
  if (state_ == State::kRaw) return StepRaw(text, at);
  if (state_ == State::kLiteral) {
    const Fit fit = literal_.Read(text, at, &json_);
    if (fit == Fit::kYes) state_ = form_.members.close.empty() ? State::kKey : State::kClose;
    return fit;
  }
  const MarkerMatch close = MatchMarker(text, text.SkipSpace(*at), form_.members.close);
  if (close.fit != Fit::kYes) return close.fit;
  *at = close.end;
  state_ = State::kKey;
  return Fit::kYes;
}

Fit MemberReader::EndsCall(const MarkedText& text, size_t at) const {
  // A string that ends with a quote may go on with white space and a bracket.
  if (!text.exact || !form_.members.close.empty()) at = text.SkipSpace(at);
  Fit fit = MatchMarker(text, at, call_end_).fit;
  if (fit == Fit::kNo && form_.between.has_value()) {
    fit = MatchMarker(text, at, *form_.between + form_.head).fit;
  }
  // The token that ends the answer may be a part of the closing marker.
  const std::string_view rest = TrimRight(text.bytes.substr(at, call_end_.size() + kMaxGapBytes));
  const bool is_cut = text.ended && form_.members.close.empty() && !rest.empty() &&
                      call_end_.starts_with(rest) &&
                      IsTag(std::string_view(call_end_).substr(rest.size()));
  return fit == Fit::kNo && is_cut ? Fit::kYes : fit;
}

MarkerMatch MemberReader::MatchKey(const MarkedText& text, size_t at) const {
  if (levels_.back().count > 0 && !form_.members.separator.empty()) {
    const MarkerMatch separator =
        MatchMarker(text, text.exact ? at : text.SkipSpace(at), form_.members.separator);
    if (separator.fit != Fit::kYes) return separator;
    at = separator.end;
  }
  at = text.SkipSpace(at);
  // Only the schema tells where a key such as xml:lang ends.
  for (const std::string_view key : levels_.back().odd_keys) {
    MarkerMatch match = MatchMarker(text, at, ReplaceAll(form_.members.key, {&kKeySlot, 1}, key));
    match.key = key;
    if (match.fit != Fit::kNo) return match;
  }
  return MatchMarker(text, at, form_.members.key);
}

Fit MemberReader::StepKey(const MarkedText& text, size_t* at) {
  Level& level = levels_.back();
  const bool is_inner = levels_.size() > 1;
  const Fit ends = is_inner ? MatchMarker(text, text.SkipSpace(*at), form_.members.close).fit
                            : EndsCall(text, level.count == 0 ? text.SkipSpace(*at) : *at);
  if (ends == Fit::kUndecided) return ends;
  if (ends == Fit::kYes) {
    json_ += level.is_array ? ']' : '}';
    state_ = is_inner ? State::kClose : State::kDone;
    levels_.pop_back();
    return ends;
  }
  const MarkerMatch key = MatchKey(text, *at);
  if (key.fit != Fit::kYes) return key.fit;
  types_ = level.is_array ? level.types.OfItem(level.count) : level.types.OfMember(key.key);
  if (level.count++ > 0) json_ += ", ";
  // The line break may have been read as the padding of an empty value.
  const std::string_view gap = text.bytes.substr(*at - 1, text.SkipSpace(*at) - *at + 1);
  value_ = {.key = std::string(key.key),
            .lead = std::string(gap.substr(std::min(gap.size(), gap.rfind('\n')))),
            .is_inner = is_inner,
            .follows_unclosed = value_.is_unclosed};
  if (!level.is_array) {
    if (level.unused_keys.has_value()) std::erase(*level.unused_keys, key.key);
    json_ += '"';
    AppendJsonCharacters(key.key, &json_);
    json_ += "\": ";
  }
  const bool says_string = !key.word.empty() && key.word == form_.members.string_type;
  is_string_ = types_.types() == json_schema::kString ||
               (says_string && (types_.types() & json_schema::kString) != 0);
  // Where a key has a word for the type, the model itself has told a number from a string.
  quotes_number_ = quotes_untyped_numbers_ && types_.is_untyped() && key.word.empty();
  *at = key.end;
  state_ = State::kValue;
  return Fit::kYes;
}

// Finds out how the value is written.
Fit MemberReader::StepValue(const MarkedText& text, size_t* at) {
  const MemberSyntax& members = form_.members;
  const Fit pad = MatchBytes(text, *at, members.pad);
  if (pad == Fit::kUndecided) return pad;
  padded_ = pad == Fit::kYes;
  size_t begin = *at + (padded_ ? members.pad.size() : 0);
  if (!members.quote.empty()) begin = text.SkipSpace(begin);
  const std::string_view open = members.cdata ? kCdataOpen : std::string_view(members.quote);
  const Fit quoted = open.empty() || members.escapes ? Fit::kNo : MatchBytes(text, begin, open);
  if (quoted == Fit::kUndecided) return quoted;
  if (!members.item.empty() && !is_string_ && levels_.size() < jinja::kMaxJsonDepth) {
    const MarkerMatch key = MatchMarker(text, text.SkipSpace(begin), members.key);
    if (key.fit == Fit::kUndecided) return key.fit;
    if (key.fit == Fit::kYes && !key.key.starts_with('/')) {
      BeginLevel(key.key == members.item && (types_.types() & json_schema::kArray) != 0);
      *at = begin;
      return Fit::kYes;
    }
  }
  quote_.clear();
  raw_.clear();
  if (quoted == Fit::kYes) {
    begin += open.size();
    quote_ = members.cdata ? kCdataClose : open;
    is_string_ = true;
  }
  state_ = members.quote.empty() || quoted == Fit::kYes ? State::kRaw : State::kLiteral;
  if (state_ == State::kRaw && is_string_) json_ += '"';
  // No text is read ahead twice, so that the cost stays linear.
  if (state_ == State::kRaw && !is_string_ && members.item.empty() && begin >= ahead_) {
    state_ = State::kBrackets;
    ahead_ = begin;
  }
  literal_ = LiteralReader(HasOwnLiterals(members) ? members.quote : "");
  *at = begin;
  return Fit::kYes;
}

// The strings in an array or an object have quotes, so a closing marker inside them ends nothing.
// If the value turns out to be no such literal, it is read again as plain text.
Fit MemberReader::StepBrackets(const MarkedText& text, size_t* at) {
  const size_t first = text.SkipSpace(*at);
  Fit fit = Fit::kNo;
  if ((types_.types() & json_schema::kArray) != 0) fit = MatchBytes(text, first, "[");
  if ((types_.types() & json_schema::kObject) != 0 && fit == Fit::kNo) {
    fit = MatchBytes(text, first, "{");
  }
  if (fit == Fit::kYes) fit = literal_.Read(text, &ahead_, &raw_);
  if (fit == Fit::kUndecided) return fit;
  raw_ = text.bytes.substr(*at, fit == Fit::kYes ? ahead_ - *at : 0);
  *at += raw_.size();
  state_ = State::kRaw;
  return Fit::kYes;
}

MarkerMatch MemberReader::MatchRawEnd(const MarkedText& text, size_t at) const {
  const MemberSyntax& members = form_.members;
  if (const Fit quote = MatchBytes(text, at, quote_); quote != Fit::kYes) return {quote};
  at += quote_.size();
  const Fit pad = MatchBytes(text, at, members.pad);
  if (pad == Fit::kUndecided || (pad == Fit::kNo && text.exact)) return {pad};
  const MarkerMatch close =
      MatchMarker(text, pad == Fit::kYes ? at + members.pad.size() : at, members.close);
  if (close.fit != Fit::kYes) return close;
  // A value on lines of its own ends with a marker that begins or ends a line.
  Fit fit = padded_ && pad == Fit::kNo ? MatchBytes(text, close.end, members.pad) : Fit::kYes;
  if (fit != Fit::kYes) return {fit};
  fit = levels_.size() > 1 ? MatchMarker(text, text.SkipSpace(close.end), members.close).fit
                           : EndsCall(text, close.end);
  if (fit == Fit::kNo) fit = MatchKey(text, close.end).fit;
  return {fit, close.end};
}

Fit MemberReader::StepRaw(const MarkedText& text, size_t* at) {
  if (value_.begin == 0) value_.begin = *at;
  const ValueSyntax syntax = {form_,
                              call_end_,
                              quote_,
                              padded_ && !form_.members.pad.empty(),
                              [&](size_t place) { return MatchRawEnd(text, place); },
                              levels_.back().unused_keys};
  for (; *at < text.bytes.size(); ++*at) {
    if (IsEscapedQuote(text, *at)) continue;
    const std::optional<MarkerMatch> verdict =
        text.exact ? MatchRawEnd(text, *at) : MatchValueEnd(syntax, text, *at, &value_);
    if (!verdict.has_value()) return Fit::kNo;
    const MarkerMatch& end = *verdict;
    if (end.fit == Fit::kUndecided) return end.fit;
    if (end.fit == Fit::kYes) {
      if (is_string_) EndString(text, *at);
      // With a wrong type, this may rather be the rest of the previous value.
      if (!is_string_ && !AppendTyped(raw_) && value_.follows_unclosed) return Fit::kNo;
      *at = end.end;
      state_ = State::kKey;
      return end.fit;
    }
    if (first_escape_ == 0 && quote_ == "'" && text.bytes[*at] == '\\') first_escape_ = *at;
    if (is_string_ && first_escape_ == 0) AppendJsonCharacters(text.bytes.substr(*at, 1), &json_);
    if (!is_string_) raw_ += text.bytes[*at];
    if (!is_string_ && IsPlainlyString()) {
      is_string_ = true;
      json_ += '"';
      AppendJsonCharacters(raw_, &json_);
    }
  }
  return text.ended ? Fit::kNo : Fit::kUndecided;
}

// The first one may rather end a path that ends with a backslash. A grammar knows no escaped quotes.
bool MemberReader::IsEscapedQuote(const MarkedText& text, size_t at) const {
  if (text.exact || first_escape_ == 0 || text.bytes[at] != '\'') return false;
  if ((at - text.bytes.find_last_not_of('\\', at - 1)) % 2 != 0) return false;
  const size_t earlier = text.bytes.rfind('\'', at - 1);
  return text.bytes[earlier - 1] == '\\';
}

void MemberReader::EndString(const MarkedText& text, size_t end) {
  if (const size_t first = std::exchange(first_escape_, 0); first != 0) {
    const std::string_view all = text.bytes.substr(0, end);
    // A grammar has checked such a string as it is written.
    const bool is_checked =
        text.exact && std::ranges::any_of(types_.schemas(), [](const auto* schema) {
          return std::ranges::any_of(
              std::array{"enum", "const", "pattern", "format", "minLength"},
              [&](const char* key) { return FindMember(*schema, key) != nullptr; });
        });
    const bool has_escapes = !is_checked && IsPythonString(all.substr(value_.begin));
    (has_escapes ? AppendEscaped : AppendJsonCharacters)(all.substr(first), &json_);
  }
  json_ += '"';
}

bool MemberReader::IsPlainlyString() const {
  constexpr size_t kMaxWordBytes = 8;  // A literal such as "false" is not longer.
  if ((types_.types() & json_schema::kString) == 0 || raw_.size() > kMaxGapBytes) return false;
  const std::string_view start = Trim(raw_);
  return start.size() > kMaxWordBytes && start.find_first_of("[{+-.0123456789") != 0;
}

// A value without quotes is a string, unless it reads as another type that the schema prefers.
bool MemberReader::AppendTyped(std::string_view raw) {
  uint8_t types = types_.types();
  if (quotes_number_) types &= static_cast<uint8_t>(~json_schema::kNumber);
  const bool may_be_string = (types & json_schema::kString) != 0;
  const MarkedText text = {.bytes = Trim(raw), .ended = true};
  if (text.bytes.empty() && !may_be_string) {
    const char* const empty = (types & json_schema::kObject) != 0 ? "{}" : "null";
    json_ += (types & json_schema::kArray) != 0 ? "[]" : empty;
    return (types & json_schema::kArray) != 0 && !form_.members.item.empty();
  }
  std::string literal;
  size_t size = 0;
  const bool is_prose = may_be_string && text.bytes.starts_with('(');  // More likely than a tuple.
  if (!is_prose && LiteralReader().Read(text, &size, &literal) == Fit::kYes &&
      size == text.bytes.size()) {
    const StatusOr<jinja::Value> value = jinja::ParseJson(literal);
    const bool fits = value.ok() && !value->is(jinja::Kind::kString) &&
                      (types & json_schema::TypeOf(*value)) != 0;
    if (fits || (value.ok() && !may_be_string)) {
      json_ += literal;
      return fits;
    }
  }
  json_ += '"';
  AppendJsonCharacters(raw, &json_);
  json_ += '"';
  return may_be_string;
}

}  // namespace kvasir
