// Methods of strings that search and split.
#include <algorithm>
#include <optional>
#include <string>
#include <utility>

#include "text/jinja/filters.h"
#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

// Collects parts of a string, and pays for each before the next one is searched.
class Fields {
 public:
  Fields(Runtime* runtime, const TracedText* text) : runtime_(*runtime), text_(*text) {}

  Status Add(size_t begin, size_t end) {
    KV_RETURN_IF_ERROR(runtime_.Spend(2));
    KV_ASSIGN_OR_RETURN(Value item, runtime_.String(text_.Slice(begin, end)));
    items_.push_back(std::move(item));
    return OkStatus();
  }
  void Reverse() { std::reverse(items_.begin(), items_.end()); }
  StatusOr<Value> Finish(SequenceType type = SequenceType::kList) {
    return runtime_.Sequence(std::move(items_), type);
  }

 private:
  Runtime& runtime_;
  const TracedText& text_;
  ValueList items_;
};

// Fields between white space. After `limit` fields the rest is one field, which keeps the white
// space at its far end, as in Python.
Status SplitAtSpaces(std::string_view text, int64_t limit, Fields* fields) {
  for (size_t begin = SkipSpaces(text, 0); begin < text.size();) {
    size_t end = limit-- == 0 ? text.size() : begin;
    while (end < text.size() && !IsSpace(CodePointAt(text, end))) end += CharLength(text, end);
    KV_RETURN_IF_ERROR(fields->Add(begin, end));
    begin = SkipSpaces(text, end);
  }
  return OkStatus();
}

// The same from the right; the last field comes first.
Status SplitAtSpacesFromRight(std::string_view text, int64_t limit, Fields* fields) {
  for (size_t end = DropTrailingSpaces(text, 0, text.size()); end > 0;) {
    size_t begin = limit-- == 0 ? 0 : end;
    const auto is_inside = [&](size_t at) {
      return (static_cast<uint8_t>(text[at]) & 0xc0) == 0x80;
    };
    while (begin > 0 && DropTrailingSpaces(text, 0, begin) == begin) {
      --begin;
      while (is_inside(begin)) --begin;
    }
    KV_RETURN_IF_ERROR(fields->Add(begin, end));
    end = DropTrailingSpaces(text, 0, begin);
  }
  return OkStatus();
}

// From the right, the fields are those of the reversed text, and the last one comes first.
Status SplitAt(std::string text, std::string separator, int64_t limit, bool from_right,
               Fields* fields) {
  if (from_right) {
    std::reverse(text.begin(), text.end());
    std::reverse(separator.begin(), separator.end());
  }
  for (size_t begin = 0;; --limit) {
    const size_t found = limit == 0 ? std::string::npos : FindText(text, separator, begin);
    const size_t end = std::min(found, text.size());
    KV_RETURN_IF_ERROR(from_right ? fields->Add(text.size() - end, text.size() - begin)
                                  : fields->Add(begin, end));
    if (found == std::string::npos) return OkStatus();
    begin = end + separator.size();
  }
}

// The first argument, which must be a string.
StatusOr<std::string_view> Needle(const Bound& bound) {
  if (bound[0].is(Kind::kString)) return bound[0].view();
  return InvalidArgument("needs a string, not {}", TypeName(bound[0]));
}

template <bool from_right>
StatusOr<Value> Split(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(int64_t limit, bound.Int(1, -1));
  limit = std::max<int64_t>(limit, -1);
  const std::string_view text = self.view();
  KV_RETURN_IF_ERROR(runtime.Allocate(text.size()));
  Fields fields(&runtime, &self.text());
  if (!bound.has_value(0)) {
    KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
    KV_RETURN_IF_ERROR((from_right ? SplitAtSpacesFromRight : SplitAtSpaces)(text, limit, &fields));
  } else {
    KV_ASSIGN_OR_RETURN(const std::string_view separator, Needle(bound));
    if (separator.empty()) return InvalidArgument("empty separator");
    KV_RETURN_IF_ERROR(runtime.SpendOnSearch(text, separator));
    KV_RETURN_IF_ERROR(
        SplitAt(std::string(text), std::string(separator), limit, from_right, &fields));
  }
  if (from_right) fields.Reverse();
  return fields.Finish();
}

StatusOr<Value> SplitLinesMethod(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(self.view().size()));
  Fields fields(&runtime, &self.text());
  for (Line line{0, 0, 0}; line.next < self.view().size();) {
    line = LineAt(self.view(), line.next);
    KV_RETURN_IF_ERROR(fields.Add(line.begin, bound.Truthy(0, false) ? line.next : line.end));
  }
  return fields.Finish();
}

template <bool from_right>
StatusOr<Value> Partition(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const std::string_view separator, Needle(bound));
  if (separator.empty()) return InvalidArgument("empty separator");
  const std::string_view text = self.view();
  KV_RETURN_IF_ERROR(runtime.SpendOnSearch(text, separator));
  size_t begin = from_right ? FindTextFromRight(text, separator) : FindText(text, separator);
  size_t end = begin + separator.size();
  if (begin == std::string_view::npos) begin = end = from_right ? 0 : text.size();
  Fields fields(&runtime, &self.text());
  KV_RETURN_IF_ERROR(fields.Add(0, begin));
  KV_RETURN_IF_ERROR(fields.Add(begin, end));
  KV_RETURN_IF_ERROR(fields.Add(end, text.size()));
  return fields.Finish(SequenceType::kTuple);
}

// The part of `text` that the arguments start and end select, which count characters; nullopt if
// start lies behind end.
StatusOr<std::optional<std::string_view>> Window(Runtime& runtime, std::string_view text,
                                                 const Bound& bound) {
  if (!bound.has(1) && !bound.has(2)) return std::optional(text);
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const auto length = static_cast<int64_t>(CodePointCount(text));
  KV_ASSIGN_OR_RETURN(int64_t start, bound.Int(1, 0));
  KV_ASSIGN_OR_RETURN(int64_t end, bound.Int(2, length));
  if (start < 0) start = std::max<int64_t>(start + length, 0);
  end = end < 0 ? std::max<int64_t>(end + length, 0) : std::min(end, length);
  if (start > end) return std::optional<std::string_view>();
  text.remove_prefix(CharOffset(text, static_cast<size_t>(start)));
  return std::optional(text.substr(0, CharOffset(text, static_cast<size_t>(end - start))));
}

template <bool at_end>
StatusOr<Value> HasAffix(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const std::optional<std::string_view> text,
                      Window(runtime, self.view(), bound));
  ValueList affixes = {bound[0]};
  if (bound[0].is_sequence(SequenceType::kTuple)) {
    KV_ASSIGN_OR_RETURN(affixes, Iterate(runtime, bound[0]));
  }
  for (const Value& affix : affixes) {
    if (!affix.is(Kind::kString)) return InvalidArgument("needs a string, not {}", TypeName(affix));
    KV_RETURN_IF_ERROR(runtime.SpendOnBytes(affix.view().size()));
    if (text.has_value() &&
        (at_end ? text->ends_with(affix.view()) : text->starts_with(affix.view()))) {
      return Value::Bool(true);
    }
  }
  return Value::Bool(false);
}

template <bool at_end>
StatusOr<Value> RemoveAffix(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const std::string_view affix, Needle(bound));
  const std::string_view text = self.view();
  if (!(at_end ? text.ends_with(affix) : text.starts_with(affix))) return self;
  return runtime.String(at_end ? self.text().Slice(0, text.size() - affix.size())
                               : self.text().Slice(affix.size(), text.size()));
}

// find and rfind give -1 for a text that is absent; for index and rindex that is an error.
template <bool from_right, bool must_exist>
StatusOr<Value> FindSubstring(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const std::string_view needle, Needle(bound));
  KV_RETURN_IF_ERROR(runtime.SpendOnSearch(self.view(), needle));
  KV_ASSIGN_OR_RETURN(const std::optional<std::string_view> text,
                      Window(runtime, self.view(), bound));
  if (text.has_value()) {
    const size_t at = from_right ? FindTextFromRight(*text, needle) : FindText(*text, needle);
    if (at != std::string_view::npos) {
      return Value::Int(
          static_cast<int64_t>(CodePointCount({self.view().data(), text->data() + at})));
    }
  }
  if (must_exist) return InvalidArgument("substring not found");
  return Value::Int(-1);
}

StatusOr<Value> CountMethod(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_ASSIGN_OR_RETURN(const std::string_view needle, Needle(bound));
  KV_RETURN_IF_ERROR(runtime.SpendOnSearch(self.view(), needle));
  KV_ASSIGN_OR_RETURN(const std::optional<std::string_view> text,
                      Window(runtime, self.view(), bound));
  if (!text.has_value()) return Value::Int(0);
  if (needle.empty()) return Value::Int(static_cast<int64_t>(CodePointCount(*text)) + 1);
  int64_t count = 0;
  for (size_t at = FindText(*text, needle); at != std::string_view::npos;
       at = FindText(*text, needle, at + needle.size())) {
    ++count;
  }
  KV_RETURN_IF_ERROR(runtime.Spend(count / 4));
  return Value::Int(count);
}

}  // namespace

const std::vector<NativeEntry>& SearchMethods() {
  static const std::vector<NativeEntry> kMethods = {
      {"split", Split<false>, {"sep", "maxsplit"}},
      {"rsplit", Split<true>, {"sep", "maxsplit"}},
      {"splitlines", SplitLinesMethod, {"keepends"}},
      {"partition", Partition<false>, {"sep"}, 1},
      {"rpartition", Partition<true>, {"sep"}, 1},
      {"startswith", HasAffix<false>, {"affix", "start", "end"}, 1},
      {"endswith", HasAffix<true>, {"affix", "start", "end"}, 1},
      {"removeprefix", RemoveAffix<false>, {"prefix"}, 1},
      {"removesuffix", RemoveAffix<true>, {"suffix"}, 1},
      {"find", FindSubstring<false, false>, {"sub", "start", "end"}, 1},
      {"rfind", FindSubstring<true, false>, {"sub", "start", "end"}, 1},
      {"index", FindSubstring<false, true>, {"sub", "start", "end"}, 1},
      {"rindex", FindSubstring<true, true>, {"sub", "start", "end"}, 1},
      {"count", CountMethod, {"sub", "start", "end"}, 1},
  };
  return kMethods;
}

}  // namespace kvasir::jinja
