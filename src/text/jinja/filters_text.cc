// Filters and methods of strings.
#include <algorithm>
#include <cctype>

#include "text/jinja/filters.h"
#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

template <CaseChange change>
StatusOr<Value> Cased(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  return runtime.String(ChangeCase(text, change));
}

// Unlike str.title(), a word begins after white space, - ( { [ or <.
StatusOr<Value> TitleFilter(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const std::string_view bytes = text.view();
  const auto splits = [bytes](size_t at) {
    const uint32_t c = CodePointAt(bytes, at);
    return IsSpace(c) || c == '-' || c == '(' || c == '{' || c == '[' || c == '<';
  };
  TracedText out;
  for (size_t begin = 0; begin < bytes.size();) {
    const size_t first = CharLength(bytes, begin);
    size_t end = begin + first;
    if (!splits(begin)) {
      while (end < bytes.size() && !splits(end)) end += CharLength(bytes, end);
    }
    out.Append(ToUpper(CodePointAt(bytes, begin)), text.TrustedAt(begin));
    out.Append(ChangeCase(text.Slice(begin + first, end), CaseChange::kLower));
    begin = end;
  }
  return runtime.String(std::move(out));
}

StatusOr<Value> ToString(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(TracedText text, runtime.Text(self));
  return runtime.String(std::move(text));
}

template <bool left, bool right>
StatusOr<Value> Stripped(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  if (!bound.has_value(0)) return runtime.String(Strip(text, std::nullopt, left, right));
  KV_ASSIGN_OR_RETURN(const TracedText chars, bound.Text(0, ""));
  KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(chars.size())));
  return runtime.String(Strip(text, chars.view(), left, right));
}

// jinja2 calls Python's str methods for some filters, so these accept strings only.
Status RequireString(const Value& value) {
  if (value.is(Kind::kString)) return OkStatus();
  return InvalidArgument("needs a string, not {}", TypeName(value));
}

template <bool is_method>
StatusOr<Value> Replaced(Runtime& runtime, const Value& self, const Bound& bound) {
  if (is_method) {
    KV_RETURN_IF_ERROR(RequireString(bound[0]));
    KV_RETURN_IF_ERROR(RequireString(bound[1]));
  }
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_ASSIGN_OR_RETURN(const TracedText from, runtime.Text(bound[0]));
  KV_ASSIGN_OR_RETURN(const TracedText to, runtime.Text(bound[1]));
  KV_ASSIGN_OR_RETURN(const int64_t limit, bound.Int(2, -1));
  KV_ASSIGN_OR_RETURN(TracedText out, Replace(runtime, text, from.view(), to, limit));
  return runtime.String(std::move(out));
}

StatusOr<Value> Indent(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_RETURN_IF_ERROR(RequireString(self));
  TracedText text = self.text();
  TracedText indention;
  if (bound.has(0) && bound[0].is(Kind::kString)) {
    indention = bound[0].text();
  } else {
    KV_ASSIGN_OR_RETURN(const int64_t width, bound.Int(0, 4));
    if (width > 4096) return ResourceExhausted("a width over 4096");
    indention.Append(std::string(static_cast<size_t>(std::max<int64_t>(width, 0)), ' '), false);
  }
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  text.Append("\n", false);  // So that a trailing line end counts as an empty last line.
  const std::vector<Line> lines = SplitLines(text.view());
  KV_RETURN_IF_ERROR(runtime.Allocate(lines.size() * (indention.size() + 32)));
  TracedText out;
  for (const Line& line : lines) {
    const bool is_first = line.begin == 0;
    // The line end itself comes from the text, if it was there.
    if (!is_first) out.Append("\n", text.TrustedAt(line.begin - 1));
    const bool indents =
        is_first ? bound.Truthy(1, false) : line.begin < line.end || bound.Truthy(2, false);
    if (indents) out.Append(indention);
    out.AppendSlice(text, line.begin, line.end);
  }
  return runtime.String(std::move(out));
}

StatusOr<Value> Truncate(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const int64_t length, bound.Int(0, 255));
  KV_ASSIGN_OR_RETURN(const TracedText end, bound.Text(2, "..."));
  KV_ASSIGN_OR_RETURN(const int64_t leeway, bound.Int(3, 5));
  if (!self.is(Kind::kString)) {
    // A short list passes as it is, and undefined too: jinja2 looks at the length before it cuts.
    KV_ASSIGN_OR_RETURN(const int64_t size, Length(self));
    return size <= length + leeway ? StatusOr<Value>(self) : RequireString(self);
  }
  const TracedText& text = self.text();
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size() + end.size()));
  KV_RETURN_IF_ERROR(runtime.Allocate(text.size() * sizeof(size_t)));
  const auto end_length = static_cast<int64_t>(CodePointCount(end.view()));
  if (length < end_length || leeway < 0) {
    return InvalidArgument("length {} or leeway {} is too small", length, leeway);
  }
  const std::vector<size_t> offsets = CharOffsets(text.view());
  const auto count = static_cast<int64_t>(offsets.size()) - 1;
  if (count <= length || count - length <= leeway) return self;
  size_t stop = offsets[static_cast<size_t>(length - end_length)];
  if (!bound.Truthy(1, false)) {
    const size_t space = text.view().substr(0, stop).rfind(' ');
    if (space != std::string_view::npos) stop = space;
  }
  TracedText out = text.Slice(0, stop);
  out.Append(end);
  return runtime.String(std::move(out));
}

StatusOr<Value> WordCount(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  int64_t count = 0;
  bool in_word = false;
  for (size_t i = 0; i < text.size(); i += CharLength(text.view(), i)) {
    const uint32_t c = CodePointAt(text.view(), i);
    const bool is_word = IsAlpha(c) || IsNumeric(c) || c == '_';
    if (is_word && !in_word) ++count;
    in_word = is_word;
  }
  return Value::Int(count);
}

StatusOr<Value> FormatFilter(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  const Arguments& arguments = bound.all();
  if (arguments.named.empty()) {
    KV_ASSIGN_OR_RETURN(const Value values,
                        runtime.Sequence(arguments.positional, SequenceType::kTuple));
    return FormatPercent(runtime, text, values);
  }
  if (!arguments.positional.empty()) {
    return InvalidArgument("takes positional or keyword arguments, not both");
  }
  auto dict = std::make_shared<DictObject>();
  for (const auto& [key, value] : arguments.named) dict->Set(key, value);
  KV_ASSIGN_OR_RETURN(const Value values, runtime.Dict(std::move(dict)));
  return FormatPercent(runtime, text, values);
}

// textwrap.wrap() of each line, with break_long_words and break_on_hyphens as jinja2 sets them.
class Wrapper {
 public:
  Wrapper(size_t width, bool breaks_long_words, bool breaks_on_hyphens, const TracedText* text)
      : width_(width),
        breaks_long_words_(breaks_long_words),
        breaks_on_hyphens_(breaks_on_hyphens),
        text_(*text) {}

  // The wrapped lines of bytes [begin, end).
  std::vector<TracedText> Wrap(size_t begin, size_t end) {
    lines_.clear();
    line_ = TracedText();
    used_ = 0;
    for (size_t i = begin; i < end;) {
      size_t stop = i;
      const bool space = text_.view()[i] == ' ' || text_.view()[i] == '\t';
      while (stop < end && (text_.view()[stop] == ' ' || text_.view()[stop] == '\t') == space) {
        ++stop;
        if (!space && breaks_on_hyphens_ && IsBreakAfter(i, stop, end)) break;
      }
      AddChunk(text_.Slice(i, stop), space);
      i = stop;
    }
    Flush();
    return std::move(lines_);
  }

 private:
  // After a hyphen between letters.
  bool IsBreakAfter(size_t begin, size_t at, size_t end) const {
    const std::string_view text = text_.view();
    return text[at - 1] == '-' && at - begin >= 3 && at + 1 < end &&
           IsAlpha(CodePointAt(text, at)) &&
           std::isalpha(static_cast<unsigned char>(text[at - 2])) != 0;
  }

  void AddChunk(const TracedText& chunk, bool space) {
    const std::vector<size_t> offsets = CharOffsets(chunk.view());
    size_t at = 0;  // Characters of the chunk already placed.
    while (true) {
      const size_t length = offsets.size() - 1 - at;
      if (space && line_.empty() && !lines_.empty()) return;
      const bool breaks = used_ + length > width_;
      if (breaks && length > width_ && breaks_long_words_) {
        const size_t fits =
            std::max<size_t>(width_ > used_ ? width_ - used_ : 0, line_.empty() ? 1 : 0);
        line_.AppendSlice(chunk, offsets[at], offsets[at + fits]);
        Flush();
        at += fits;
        continue;
      }
      if (breaks) Flush();
      if (breaks && space) return;
      line_.AppendSlice(chunk, offsets[at], chunk.size());
      used_ += length;
      return;
    }
  }

  void Flush() {
    const size_t end = DropTrailingSpaces(line_.view(), 0, line_.size());
    if (end > 0) lines_.push_back(line_.Slice(0, end));
    line_ = TracedText();
    used_ = 0;
  }

  const size_t width_;
  const bool breaks_long_words_;
  const bool breaks_on_hyphens_;
  const TracedText& text_;
  std::vector<TracedText> lines_;
  TracedText line_;
  size_t used_ = 0;  // Characters in line_.
};

StatusOr<Value> WordWrap(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_RETURN_IF_ERROR(RequireString(self));
  KV_ASSIGN_OR_RETURN(const int64_t width, bound.Int(0, 79));
  KV_ASSIGN_OR_RETURN(const TracedText end, bound.Text(2, "\n"));
  const TracedText& text = self.text();
  if (width < 1) return InvalidArgument("a width under 1");
  KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(text.size())));
  // Every line is a string of its own before it is joined.
  const size_t line_bytes = sizeof(TracedText) + 32 + end.size();
  KV_RETURN_IF_ERROR(runtime.Allocate(
      text.size() + line_bytes * (8 + 2 * text.size() / static_cast<size_t>(width))));
  Wrapper wrapper(static_cast<size_t>(width), bound.Truthy(1, true), bound.Truthy(3, true), &text);
  TracedText out;
  for (const Line& line : SplitLines(text.view())) {
    if (line.begin > 0) out.Append(end);
    const std::vector<TracedText> lines = wrapper.Wrap(line.begin, line.end);
    for (size_t i = 0; i < lines.size(); ++i) {
      if (i > 0) out.Append(end);
      out.Append(lines[i]);
    }
  }
  return runtime.String(std::move(out));
}

// Where ljust, rjust and center put the text.
enum class Side : uint8_t { kLeft, kRight, kCenter };

template <Side side>
StatusOr<Value> Justify(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_ASSIGN_OR_RETURN(const int64_t width, bound.Int(0, 80));
  KV_ASSIGN_OR_RETURN(const TracedText fill, bound.Text(1, " "));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size() + fill.size()));
  if (CodePointCount(fill.view()) != 1) return InvalidArgument("fillchar must be one character");
  const auto length = static_cast<int64_t>(CodePointCount(text.view()));
  const int64_t missing = std::max(width, length) - length;
  int64_t before = side == Side::kRight ? missing : 0;
  if (side == Side::kCenter) before = missing / 2 + (missing & width & 1);
  KV_ASSIGN_OR_RETURN(TracedText out, Padded(runtime, text, fill, before, missing - before));
  return runtime.String(std::move(out));
}

StatusOr<Value> ZeroFill(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const int64_t width, bound.Int(0, 0));
  const TracedText& text = self.text();
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const auto length = static_cast<int64_t>(CodePointCount(text.view()));
  if (width <= length) return self;
  const size_t sign = text.view().starts_with('-') || text.view().starts_with('+') ? 1 : 0;
  KV_ASSIGN_OR_RETURN(TracedText out, Padded(runtime, text.Slice(0, sign), TracedText("0", false),
                                             0, width - length));
  out.AppendSlice(text, sign, text.size());
  return runtime.String(std::move(out));
}

StatusOr<Value> ExpandTabs(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const int64_t size, bound.Int(0, 8));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(self.view().size()));
  const TracedText& text = self.text();
  TracedText out;
  int64_t column = 0;
  for (size_t i = 0; i < text.size(); i += CharLength(text.view(), i)) {
    const char c = text.view()[i];
    if (c != '\t') {
      out.AppendSlice(text, i, i + CharLength(text.view(), i));
      column = c == '\n' || c == '\r' ? 0 : column + 1;
      continue;
    }
    const int64_t spaces = size <= 0 ? 0 : size - column % size;
    KV_RETURN_IF_ERROR(runtime.Spend(spaces / 4));
    KV_RETURN_IF_ERROR(runtime.Allocate(static_cast<size_t>(spaces)));
    out.Append(std::string(static_cast<size_t>(spaces), ' '), text.TrustedAt(i));
    column += spaces;
  }
  return runtime.String(std::move(out));
}

StatusOr<Value> JoinMethod(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, bound[0]));
  for (const Value& item : items) KV_RETURN_IF_ERROR(RequireString(item));
  KV_ASSIGN_OR_RETURN(TracedText out, Join(runtime, self.text(), items));
  return runtime.String(std::move(out));
}

StatusOr<Value> FormatMethod(Runtime& runtime, const Value& self, const Bound& bound) {
  return FormatBraces(runtime, self.text(), bound.all());
}

StatusOr<Value> FormatMap(Runtime& runtime, const Value& self, const Bound& bound) {
  if (!bound[0].is(Kind::kDict)) {
    return InvalidArgument("needs a dict, not {}", TypeName(bound[0]));
  }
  KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(bound[0].dict().entries.size())));
  Arguments named;
  for (const auto& [key, value] : bound[0].dict().entries) {
    if (key.is(Kind::kString)) named.named.emplace_back(key, value);
  }
  return FormatBraces(runtime, self.text(), named);
}

}  // namespace

const std::vector<NativeEntry>& TextFilters() {
  static const std::vector<NativeEntry> kFilters = {
      {"upper", Cased<CaseChange::kUpper>},
      {"lower", Cased<CaseChange::kLower>},
      {"capitalize", Cased<CaseChange::kCapitalize>},
      {"title", TitleFilter},
      {"string", ToString},
      {"center", Justify<Side::kCenter>, {"width"}},
      {"trim", Stripped<true, true>, {"chars"}},
      {"replace", Replaced<false>, {"old", "new", "count"}, 2},
      {"indent", Indent, {"width", "first", "blank"}},
      {"truncate", Truncate, {"length", "killwords", "end", "leeway"}},
      {"wordcount", WordCount},
      {"format", FormatFilter, {"*"}},
      {"wordwrap", WordWrap, {"width", "break_long_words", "wrapstring", "break_on_hyphens"}},
  };
  return kFilters;
}

const std::vector<NativeEntry>& StringMethods() {
  static const std::vector<NativeEntry> kMethods = {
      {"upper", Cased<CaseChange::kUpper>},
      {"lower", Cased<CaseChange::kLower>},
      {"capitalize", Cased<CaseChange::kCapitalize>},
      {"title", Cased<CaseChange::kTitle>},
      {"strip", Stripped<true, true>, {"chars"}},
      {"lstrip", Stripped<true, false>, {"chars"}},
      {"rstrip", Stripped<false, true>, {"chars"}},
      {"replace", Replaced<true>, {"old", "new", "count"}, 2},
      {"swapcase", Cased<CaseChange::kSwap>},
      {"casefold", Cased<CaseChange::kFold>},
      {"ljust", Justify<Side::kLeft>, {"width", "fillchar"}, 1},
      {"rjust", Justify<Side::kRight>, {"width", "fillchar"}, 1},
      {"center", Justify<Side::kCenter>, {"width", "fillchar"}, 1},
      {"zfill", ZeroFill, {"width"}, 1},
      {"expandtabs", ExpandTabs, {"tabsize"}},
      {"join", JoinMethod, {"iterable"}, 1},
      {"format", FormatMethod, {"*"}},
      {"format_map", FormatMap, {"mapping"}, 1},
  };
  return kMethods;
}

}  // namespace kvasir::jinja
