#include "text/chat/call_literal.h"

#include <algorithm>
#include <utility>

#include "text/chat/call_escapes.h"
#include "text/chat/call_json.h"

namespace kvasir {
namespace {

// The size of the key without quotes that `text` begins with; that of `text` if its end is not in
// sight. A key such as xml:lang can have colons, so it ends at the first one before a value.
size_t BareKeyBytes(std::string_view text, std::string_view raw_quote) {
  const size_t first = text.find(':');
  for (size_t at = first; at != std::string_view::npos; at = text.find_first_of(":,}", at + 1)) {
    if (text[at] != ':') return first;
    const std::string_view value = Trim(text.substr(at + 1));
    const std::string_view starts[] = {raw_quote, "true", "false", "null", "True", "False", "None"};
    if (value.find_first_of("\"'[{(-0123456789") == 0 ||
        std::any_of(std::begin(starts), std::end(starts),
                    [&](std::string_view start) { return value.starts_with(start); })) {
      return at;
    }
  }
  return text.size();
}

}  // namespace

Fit LiteralReader::Read(const MarkedText& text, size_t* at, std::string* json) {
  while (!begun_ || !quote_.empty() || !missing_.empty()) {
    if (*at == text.bytes.size()) return text.ended ? Fit::kNo : Fit::kUndecided;
    const Fit step =
        quote_.empty() ? StepBetweenStrings(text, at, json) : StepInString(text, at, json);
    if (step != Fit::kYes) return step;
  }
  return Fit::kYes;
}

Fit LiteralReader::StepInString(const MarkedText& text, size_t* at, std::string* json) {
  const std::string_view rest = text.bytes.substr(*at);
  const Fit ends = MatchBytes(text, *at, quote_);
  if (ends == Fit::kUndecided) return ends;
  if (ends == Fit::kYes) {
    *json += '"';
    *at += std::exchange(quote_, "").size();
  } else if (rest.front() == '\\' && quote_ != raw_quote_) {
    if (rest.size() < kMaxEscapeBytes && !text.ended) return Fit::kUndecided;
    *at += TakeEscape(rest, json);
  } else {
    AppendJsonCharacters(rest.substr(0, 1), json);
    ++*at;
  }
  return Fit::kYes;
}

Fit LiteralReader::StepBetweenStrings(const MarkedText& text, size_t* at, std::string* json) {
  constexpr std::string_view kOpening = "{[(", kClosing = "}])";
  const char c = text.bytes[*at];
  if (IsBlank(c)) {
    ++*at;
    return Fit::kYes;
  }
  if (c == ',' || c == ':' || kClosing.find(c) != std::string_view::npos) {
    if (missing_.empty()) return Fit::kNo;
    comma_ = c == ',';
    at_key_ = comma_ && missing_.back() == '}';
    if (c == ':') *json += ": ";
    if (c != ',' && c != ':') {
      if (c != missing_.back()) return Fit::kNo;
      *json += c == '}' ? '}' : ']';
      missing_.pop_back();
    }
    ++*at;
    return Fit::kYes;
  }
  if (std::exchange(comma_, false)) *json += ", ";
  const Fit is_raw = raw_quote_.empty() ? Fit::kNo : MatchBytes(text, *at, raw_quote_);
  if (is_raw == Fit::kUndecided) return is_raw;
  if (is_raw == Fit::kYes || c == '"' || c == '\'') {
    quote_ = is_raw == Fit::kYes ? raw_quote_ : std::string(1, c);
    *json += '"';
    *at += quote_.size();
  } else if (const size_t bracket = kOpening.find(c); bracket != std::string_view::npos) {
    missing_ += kClosing[bracket];
    at_key_ = c == '{';
    *json += at_key_ ? '{' : '[';
    ++*at;
  } else if (const Fit word = TakeWord(text, at, json); word != Fit::kYes) {
    return word;
  }
  begun_ = true;
  return Fit::kYes;
}

// Takes a number, a constant, or a key without quotes.
Fit LiteralReader::TakeWord(const MarkedText& text, size_t* at, std::string* json) const {
  constexpr std::pair<std::string_view, std::string_view> kConstants[] = {
      {"True", "true"}, {"False", "false"}, {"None", "null"}};
  const bool is_key = at_key_ && !raw_quote_.empty();
  const std::string_view rest = text.bytes.substr(*at, kMaxKeyBytes);
  const auto in_word = [](char c) { return IsWordByte(c) || c == '+' || c == '-' || c == '.'; };
  const auto* const end = is_key ? rest.begin() + BareKeyBytes(rest, raw_quote_)
                                 : std::find_if_not(rest.begin(), rest.end(), in_word);
  if (end == rest.end() && rest.size() < kMaxKeyBytes && !text.ended) return Fit::kUndecided;
  std::string_view word(rest.begin(), end);
  if (word.empty() || word.size() == kMaxKeyBytes) return Fit::kNo;
  *at += word.size();
  if (is_key) {
    *json += '"';
    AppendJsonCharacters(text.exact ? word : TrimRight(word), json);
    *json += '"';
    return Fit::kYes;
  }
  bool is_value = word.find_first_of("-0123456789") == 0;
  for (const auto& [python, constant] : kConstants) {
    if (word == python) word = constant;
    is_value = is_value || word == constant;
  }
  // White space is dropped, so [1 2] would become [12].
  if (!is_value || (!json->empty() && in_word(json->back()))) return Fit::kNo;
  *json += word;
  return Fit::kYes;
}

}  // namespace kvasir
