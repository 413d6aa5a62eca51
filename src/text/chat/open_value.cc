#include "text/chat/open_value.h"

#include <algorithm>
#include <cstdint>

namespace kvasir {
namespace {

constexpr size_t kMaxMarksAhead = 256;

size_t CountParts(std::string_view text, std::string_view part) {
  if (part.empty()) return 0;
  size_t count = 0;
  for (size_t at = text.find(part); at != std::string_view::npos;
       at = text.find(part, at + part.size()))
    ++count;
  return count;
}

std::string_view FromLastTag(std::string_view marker) {
  const size_t at = marker.rfind('<');
  return at == std::string_view::npos ? marker : marker.substr(at);
}

// Any marker of a call, wherever it stands.
struct CallMark {
  enum class Kind : uint8_t { kOpensCall, kKey, kClosesValue, kClosesCall };
  Kind kind;
  size_t at;
  std::string_view key;
};

// The first markers from `at` on. A call opens only if a key or its end follows the name.
std::vector<CallMark> FindMarks(const ValueSyntax& syntax, const MarkedText& text, size_t at,
                                size_t max_count) {
  using enum CallMark::Kind;
  const CallForm& form = syntax.form;
  // Where keys are the names of tags, the call's own tags look like them, and so are tried first.
  const size_t like_key = form.open.rfind(BeforeFirstSlot(form.members.key));
  const std::string opening = (like_key < form.open.size() ? form.open.substr(like_key)
                                                           : std::string(FromLastTag(form.open))) +
                              form.head;
  const std::pair<CallMark::Kind, std::string_view> markers[] = {
      {kClosesCall, syntax.call_end},
      {kClosesCall, FromLastTag(form.close)},
      {kOpensCall, opening},
      {kClosesValue, form.members.close},
      {kKey, form.members.key}};
  std::vector<CallMark> marks;
  for (; at < text.bytes.size() && marks.size() < max_count; ++at) {
    for (const auto& [kind, marker] : markers) {
      if (!marker.starts_with(text.bytes[at])) continue;
      const MarkerMatch match = MatchMarker(text, at, marker);
      const auto precedes = [&](std::string_view next) {
        return MatchMarker(text, text.SkipSpace(match.end), next).fit == Fit::kYes;
      };
      if (match.fit != Fit::kYes ||
          (kind == kOpensCall && !precedes(form.members.key) && !precedes(syntax.call_end)))
        continue;
      marks.push_back({kind, at, match.key});
      at = std::max(at + 1, match.end) - 1;
      break;
    }
  }
  return marks;
}

// Judges one place of a value.
class ValueEnd {
 public:
  using Verdict = std::optional<MarkerMatch>;

  ValueEnd(const ValueSyntax& syntax, const MarkedText& text, size_t at, OpenValue& value)
      : syntax_(syntax), form_(syntax.form), text_(text), at_(at), value_(value) {}

  Verdict Judge() {
    if (at_ < value_.known_end) return kGoesOn;
    const MarkerMatch close = syntax_.match_close(at_);
    if (close.fit == Fit::kUndecided || value_.known_end != 0) return close;
    if (form_.members.close.empty())
      return close.fit == Fit::kYes && EndsLaterString() ? Verdict() : close;
    if (close.fit == Fit::kYes) return AtClose(close);
    if (MatchBytes(text_, at_, syntax_.quote) != Fit::kYes) return kGoesOn;
    const size_t next = at_ + syntax_.quote.size();
    if (const MarkerMatch ending = MatchEnding(next); ending.fit != Fit::kNo) {
      return text_.ended ? AtEnding(next, ending.end) : kWaits;
    }
    const MarkerMatch key = MatchUnusedKey(next);
    if (key.fit == Fit::kNo) return kGoesOn;
    return text_.ended ? AtKey(next, key) : kWaits;
  }

 private:
  using Kind = CallMark::Kind;
  static constexpr MarkerMatch kGoesOn = {Fit::kNo}, kWaits = {Fit::kUndecided};

  std::string_view value_text() const {
    return text_.bytes.substr(value_.begin, at_ - value_.begin);
  }

  std::vector<CallMark> MarksInValue() const {
    MarkedText value = text_;
    value.bytes = value_text();
    value.ended = true;
    return FindMarks(syntax_, value, 0, SIZE_MAX);
  }

  // Whether the value is a text about calls, or stands in the middle of a code block.
  bool MayBeExample() const {
    return !MarksInValue().empty() || CountParts(value_text(), "```") % 2 == 1;
  }

  bool IsSetApart(size_t at) const {
    return text_.bytes.substr(at - 1, 1).find_first_of(" \t\n\"'`(") == 0;
  }

  // For the key between these places.
  bool MayBeInSentence(size_t begin, size_t end) const {
    if (value_.lead.empty() && IsSetApart(begin)) return true;
    const std::string_view line = text_.bytes.substr(end, text_.bytes.find('\n', end) - end);
    if (!syntax_.is_padded) return line.starts_with(' ');
    return !line.empty() && CountParts(line, BeforeFirstSlot(form_.members.close)) == 0;
  }

  // Whether the value has the example of a call, and the markers ahead may end only that example.
  bool MayEndOnlyExample(const std::vector<CallMark>& ahead) const {
    if (std::ranges::count(MarksInValue(), Kind::kOpensCall, &CallMark::kind) == 0) return false;
    const auto next_call = std::ranges::find(ahead, Kind::kOpensCall, &CallMark::kind);
    return text_.cut ||
           std::ranges::count(ahead.begin(), next_call, Kind::kClosesCall, &CallMark::kind) >
               std::ssize(FindMarks(syntax_, {form_.close, /*ended=*/true}, 0, kMaxMarksAhead));
  }

  // Whether the model has closed the value with its key, as in </path>, or with another or a broken marker.
  bool EndsWithWrongTag() const {
    constexpr size_t kTellingBytes = 6;
    const std::string_view tag = FromLastTag(TrimRight(value_text()));
    if (!tag.starts_with("</") || std::ranges::any_of(tag, IsBlank)) return false;
    return tag == "</" + value_.key + ">" ||
           CountParts(form_.members.key + form_.members.close + form_.close,
                      tag.substr(0, kTellingBytes)) > 0;
  }

  // Whether the value's last marker is an unused key that no blank or quote sets apart.
  bool RunsIntoUnusedKey() const {
    const CallMark last = MarksInValue().back();
    const auto& unused = syntax_.unused_keys;
    return unused.has_value() && std::ranges::count(*unused, last.key) > 0 &&
           !IsSetApart(value_.begin + last.at);
  }

  // Whether the value has run over the end of its call into the next one.
  bool HasNextCall() const {
    bool has_closed = false;
    for (const CallMark& mark : MarksInValue()) {
      if (mark.kind == Kind::kOpensCall && has_closed) return true;
      has_closed |= mark.kind == Kind::kClosesValue || mark.kind == Kind::kClosesCall;
    }
    return form_.members.cdata && CountParts(value_text(), kCdataOpen) > 0;
  }

  // For strings in quotes: whether this quote belongs to a later member's string, as in a='x, b='y'.
  bool EndsLaterString() const {
    const std::string_view value = value_text(), key = TrimRight(form_.members.key);
    const size_t last = value.rfind(syntax_.quote);
    std::string_view before = TrimRight(value.substr(0, last));
    if (last == std::string_view::npos || !before.ends_with(key.back())) return false;
    // The key must follow a separator or a bracket, unlike the sign in split('=').
    before.remove_suffix(1);
    const size_t start = before.find_last_of(",({");
    if (start == std::string_view::npos || !IsToolName(Trim(before.substr(start + 1))))
      return false;
    const auto is_called = [&](const std::string& name) {
      return CountParts(value, ReplaceAll(form_.head, {&kNameSlot, 1}, name)) > 0;
    };
    return CountParts(value, syntax_.quote) % 2 == 1 || std::ranges::any_of(text_.names, is_called);
  }

  // The whole ending of the call. If another call follows at once, the match has the end 0.
  MarkerMatch MatchEnding(size_t at) const {
    if (!value_.lead.empty() && MatchBytes(text_, at, "\n") == Fit::kYes) {
      at = std::min(text_.SkipSpace(at), text_.bytes.find_first_not_of(" \t", at + 1));
    }
    if (form_.between.has_value()) {
      const MarkerMatch between = MatchMarker(text_, at, *form_.between);
      if (between.fit != Fit::kNo) return {between.fit, 0};
    }
    return MatchMarker(text_, at, form_.close);
  }

  MarkerMatch MatchUnusedKey(size_t at) const {
    if (!syntax_.is_padded || at != value_.begin || MatchBytes(text_, at, "\n") == Fit::kYes) {
      if (const Fit lead = MatchBytes(text_, at, value_.lead); lead != Fit::kYes) return {lead};
      at += value_.lead.size();
    }
    const MarkerMatch key = MatchMarker(text_, at, form_.members.key);
    if (key.fit != Fit::kYes) return key;
    const auto& unused = syntax_.unused_keys;
    if (unused.has_value() && std::ranges::count(*unused, key.key) == 0) return kGoesOn;
    // Where values have their own lines, a key that begins a sentence opens nothing.
    if (key.end == text_.bytes.size() && !text_.ended) return kWaits;
    return syntax_.is_padded && text_.bytes.substr(key.end, 1).find_first_of(" :,;`") == 0 ? kGoesOn
                                                                                           : key;
  }

  // Looks for a closing marker that no later key accounts for. It is the value's own.
  bool FindOwnClose(const std::vector<CallMark>& ahead) {
    size_t open_count = 0;
    for (const CallMark& mark : ahead) {
      if (mark.kind == Kind::kKey) ++open_count;
      if (mark.kind != Kind::kClosesValue) continue;
      const std::string& pad = form_.members.pad;
      const size_t end = mark.at -
                         (text_.bytes.substr(0, mark.at).ends_with(pad) ? pad.size() : 0) -
                         syntax_.quote.size();
      if (syntax_.match_close(end).fit != Fit::kYes) continue;
      if (open_count == 0) {
        value_.known_end = end;
        return true;
      }
      --open_count;
    }
    return false;
  }

  Verdict AtClose(const MarkerMatch& close) {
    if (!value_.has_open_key) {
      const std::vector<CallMark> marks = MarksInValue();
      if (value_.follows_unclosed && !marks.empty()) return std::nullopt;
      value_.has_open_key = !marks.empty() && marks.back().kind == Kind::kKey;
    }
    if (!value_.has_open_key) return close;
    if (!text_.ended) return kWaits;
    const std::vector<CallMark> ahead = FindMarks(syntax_, text_, close.end, kMaxMarksAhead);
    if (!value_.is_inner && FindOwnClose(ahead)) return kGoesOn;
    return HasNextCall() || RunsIntoUnusedKey() || MayEndOnlyExample(ahead) ? Verdict() : close;
  }

  Verdict AtEnding(size_t next, size_t end) {
    const std::vector<CallMark> ahead =
        FindMarks(syntax_, text_, std::max(next, end), kMaxMarksAhead);
    if (FindOwnClose(ahead)) return kGoesOn;
    const auto first = std::ranges::find_if(
        ahead, [&](const CallMark& mark) { return end != 0 || mark.kind != Kind::kClosesCall; });
    if (first != ahead.end() && first->kind != Kind::kOpensCall) return kGoesOn;
    const bool ends_answer = end != 0 && TrimLeft(text_.bytes.substr(end)).empty();
    if ((text_.cut && first == ahead.end()) || (ends_answer ? HasNextCall() : MayBeExample()))
      return std::nullopt;
    return EndUnclosed(next);
  }

  Verdict AtKey(size_t next, const MarkerMatch& match) {
    const std::string_view key = match.key;
    const std::vector<CallMark> ahead = FindMarks(syntax_, text_, next, kMaxMarksAhead);
    if (!value_.is_inner && FindOwnClose(ahead)) return kGoesOn;
    auto& unused = syntax_.unused_keys;
    if (!unused.has_value() || value_.is_inner) return std::nullopt;
    // A key that the call has again is only mentioned here.
    for (size_t i = 1; i < ahead.size() && ahead[i].kind != Kind::kOpensCall; ++i) {
      if (ahead[i].kind != Kind::kKey || ahead[i].key != key) continue;
      std::erase(*unused, key);
      return kGoesOn;
    }
    return MayBeInSentence(next, match.end) || MayBeExample() ? Verdict() : EndUnclosed(next);
  }

  Verdict EndUnclosed(size_t next) {
    // An empty line may be where the marker was. That would spoil a path, though not a longer text.
    const std::string_view value = value_text();
    if (value_.is_inner || (!value.empty() && value.find('\n') == value.size() - 1))
      return std::nullopt;
    if (EndsWithWrongTag()) return std::nullopt;
    value_.is_unclosed = true;
    return MarkerMatch{Fit::kYes, next};
  }

  const ValueSyntax& syntax_;
  const CallForm& form_;
  const MarkedText& text_;
  const size_t at_;
  OpenValue& value_;
};

}  // namespace

std::optional<MarkerMatch> MatchValueEnd(const ValueSyntax& syntax, const MarkedText& text,
                                         size_t at, OpenValue* value) {
  return ValueEnd(syntax, text, at, *value).Judge();
}

}  // namespace kvasir
