#include "text/go_template/functions.h"

#include <algorithm>
#include <compare>
#include <ctime>
#include <string>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "text/go_template/printf.h"

namespace kvasir::go {
namespace {

using Arguments = std::span<const Value>;

StatusOr<Value> NewString(Runtime& runtime, TracedText text) {
  KV_RETURN_IF_ERROR(runtime.CheckOutput(text.size()));
  KV_RETURN_IF_ERROR(runtime.SpendOnBytes(text.size()));
  KV_RETURN_IF_ERROR(runtime.Spend(std::ssize(text.runs())));
  KV_RETURN_IF_ERROR(runtime.Allocate(text.size() + text.runs().size() * sizeof(TracedText::Run)));
  return Value::String(std::move(text));
}

Status Incomparable(const Value& a, const Value& b) {
  return InvalidArgument("cannot compare {} with {}", TypeName(a), TypeName(b));
}

StatusOr<std::partial_ordering> Order(Runtime& runtime, const Value& a, const Value& b) {
  if (a.kind() != b.kind()) return Incomparable(a, b);
  if (a.is(Kind::kFloat)) return a.as_float() <=> b.as_float();
  if (a.is(Kind::kInt)) return std::partial_ordering(a.as_int() <=> b.as_int());
  if (!a.is(Kind::kString)) return Incomparable(a, b);
  KV_RETURN_IF_ERROR(runtime.SpendOnBytes(std::min(a.text().size(), b.text().size())));
  return std::partial_ordering(a.text().view() <=> b.text().view());
}

// Whether the first argument equals any other.
StatusOr<Value> Equal(Runtime& runtime, Arguments arguments) {
  const Value& a = arguments[0];
  for (const Value& b : arguments.subspan(1)) {
    bool is_equal = false;
    if (a.is(Kind::kNil) || b.is(Kind::kNil)) {
      is_equal = a.is_null() && b.is_null();
    } else if (a.is(Kind::kBool) && b.is(Kind::kBool)) {
      is_equal = IsTrue(a) == IsTrue(b);
    } else {
      KV_ASSIGN_OR_RETURN(const std::partial_ordering order, Order(runtime, a, b));
      is_equal = std::is_eq(order);
    }
    if (is_equal) return Value::Bool(true);
  }
  return Value::Bool(false);
}

StatusOr<Value> NotEqual(Runtime& runtime, Arguments arguments) {
  KV_ASSIGN_OR_RETURN(const Value equal, Equal(runtime, arguments));
  return Value::Bool(!IsTrue(equal));
}

template <bool kIfLess, bool kIfEqual, bool kIfGreater>
StatusOr<Value> Compare(Runtime& runtime, Arguments arguments) {
  KV_ASSIGN_OR_RETURN(const auto order, Order(runtime, arguments[0], arguments[1]));
  return Value::Bool(std::is_lt(order) ? kIfLess : std::is_eq(order) ? kIfEqual : kIfGreater);
}

StatusOr<Value> Not(Runtime& /*runtime*/, Arguments arguments) {
  return Value::Bool(!IsTrue(arguments[0]));
}

// Strings count in bytes.
StatusOr<size_t> SizeOf(const Value& value) {
  if (value.is(Kind::kString)) return value.text().size();
  if (value.is(Kind::kList) || value.is(Kind::kMap)) return value.items().size();
  return InvalidArgument("{} has no items", TypeName(value));
}

StatusOr<Value> Length(Runtime& /*runtime*/, Arguments arguments) {
  KV_ASSIGN_OR_RETURN(const size_t size, SizeOf(arguments[0]));
  return Value::Int(static_cast<int64_t>(size));
}

StatusOr<size_t> IndexBelow(const Value& index, size_t limit) {
  if (!index.is(Kind::kInt)) return InvalidArgument("the index is {}, not int", TypeName(index));
  if (static_cast<uint64_t>(index.as_int()) < limit) return static_cast<size_t>(index.as_int());
  return InvalidArgument("the index {} is out of range", index.as_int());
}

StatusOr<Value> ItemOf(Runtime& runtime, const Value& whole, const Value& index) {
  KV_ASSIGN_OR_RETURN(const size_t size, SizeOf(whole));
  if (whole.is(Kind::kMap)) {
    if (!index.is(Kind::kString)) return InvalidArgument("the key is {}", TypeName(index));
    KV_RETURN_IF_ERROR(runtime.SpendOnBytes(size * (32 + index.text().size())));
    const Value* const member = whole.Find(index.text().view());
    return member == nullptr ? Value() : *member;
  }
  KV_ASSIGN_OR_RETURN(const size_t at, IndexBelow(index, size));
  if (whole.is(Kind::kList)) return whole.items()[at];
  return Value::Int(static_cast<uint8_t>(whole.text().view()[at]));
}

StatusOr<Value> Item(Runtime& runtime, Arguments arguments) {
  Value item = arguments[0];
  for (const Value& index : arguments.subspan(1)) {
    KV_ASSIGN_OR_RETURN(item, ItemOf(runtime, item, index));
  }
  return item;
}

StatusOr<Value> Slice(Runtime& runtime, Arguments arguments) {
  const Value& whole = arguments[0];
  if (whole.is(Kind::kMap)) return InvalidArgument("a map cannot be sliced");
  KV_ASSIGN_OR_RETURN(const size_t size, SizeOf(whole));
  size_t bounds[] = {0, size, size};
  for (size_t i = arguments.size() - 1, limit = size; i > 0; --i) {
    KV_ASSIGN_OR_RETURN(limit, IndexBelow(arguments[i], limit + 1));
    bounds[i - 1] = limit;
  }
  if (whole.is(Kind::kList)) return whole.Slice(bounds[0], bounds[1]);
  return NewString(runtime, whole.text().Slice(bounds[0], bounds[1]));
}

// `print` puts a space between two arguments only if neither is a string.
template <bool kIsLine>
StatusOr<Value> Print(Runtime& runtime, Arguments arguments) {
  TracedText text;
  for (size_t i = 0; i < arguments.size(); ++i) {
    const bool is_spaced =
        i > 0 &&
        (kIsLine || (!arguments[i - 1].is(Kind::kString) && !arguments[i].is(Kind::kString)));
    if (is_spaced) text.Append(" ", /*trusted=*/false);
    KV_RETURN_IF_ERROR(AppendText(runtime, arguments[i], &text));
  }
  if (kIsLine) text.Append("\n", /*trusted=*/false);
  return NewString(runtime, std::move(text));
}

StatusOr<Value> PrintFormatted(Runtime& runtime, Arguments arguments) {
  const Value& format = arguments[0];
  if (!format.is(Kind::kString)) return InvalidArgument("the format is {}", TypeName(format));
  KV_ASSIGN_OR_RETURN(TracedText text, Printf(runtime, format.text(), arguments.subspan(1)));
  return NewString(runtime, std::move(text));
}

StatusOr<Value> ToJson(Runtime& runtime, Arguments arguments) {
  TracedText text;
  KV_RETURN_IF_ERROR(AppendJson(runtime, arguments[0], &text));
  return NewString(runtime, std::move(text));
}

// Ollama accepts a format as an argument, and ignores it.
template <int kDaysAgo>
StatusOr<Value> Date(Runtime& runtime, Arguments /*arguments*/) {
  if (!runtime.date_text().empty())
    return NewString(runtime, {std::string(runtime.date_text()), /*trusted=*/false});
  if (!runtime.now().has_value()) return InvalidArgument("the date is not known");
  std::tm day = *runtime.now();
  day.tm_mday -= kDaysAgo;
  ::timegm(&day);  // Brings the day into its range.
  KV_RETURN_IF_ERROR(runtime.Spend(8));
  return NewString(
      runtime, {fmt::format("{:04}-{:02}-{:02}", day.tm_year + 1900, day.tm_mon + 1, day.tm_mday),
                /*trusted=*/false});
}

std::string_view TypeScriptName(std::string_view type) {
  if (type == "string" || type == "number" || type == "boolean" || type == "null") return type;
  if (type == "integer") return "number";
  if (type == "array") return "any[]";
  return type == "object" ? "Record<string, any>" : "any";
}

// `property` describes a parameter of a tool.
void AddTypeScriptNames(const Value& property, std::vector<std::string_view>* names) {
  const bool is_struct = property.is(Kind::kStruct);
  const Value* const choices = is_struct ? property.Find("AnyOf") : nullptr;
  if (choices != nullptr && IsTrue(*choices)) {
    for (const Value& choice : choices->items()) AddTypeScriptNames(choice, names);
    return;
  }
  const Value* const types = choices != nullptr ? property.Find("Type") : nullptr;
  if (types == nullptr || !IsTrue(*types)) return names->push_back("any");
  for (const Value& type : types->items()) names->push_back(TypeScriptName(type.text().view()));
}

StatusOr<Value> ToTypeScript(Runtime& runtime, Arguments arguments) {
  std::vector<std::string_view> names;
  AddTypeScriptNames(arguments[0], &names);
  KV_RETURN_IF_ERROR(runtime.Spend(std::ssize(names)));
  return NewString(runtime, {JoinTexts(names, " | "), /*trusted=*/false});
}

constexpr size_t kAnyCount = SIZE_MAX;
constexpr Function kFunctions[] = {
    {"and", 1, kAnyCount, nullptr},
    {"or", 1, kAnyCount, nullptr},
    {"not", 1, 1, Not},
    {"eq", 2, kAnyCount, Equal},
    {"ne", 2, 2, NotEqual},
    {"lt", 2, 2, Compare<true, false, false>},
    {"le", 2, 2, Compare<true, true, false>},
    {"gt", 2, 2, Compare<false, false, true>},
    {"ge", 2, 2, Compare<false, true, true>},
    {"len", 1, 1, Length},
    {"index", 1, kAnyCount, Item},
    {"slice", 1, 4, Slice},
    {"print", 0, kAnyCount, Print<false>},
    {"println", 0, kAnyCount, Print<true>},
    {"printf", 1, kAnyCount, PrintFormatted},
    {"json", 1, 1, ToJson},
    {"currentDate", 0, kAnyCount, Date<0>},
    {"yesterdayDate", 0, kAnyCount, Date<1>},
    {"toTypeScriptType", 1, 1, ToTypeScript},
};

}  // namespace

const Function* FindFunction(std::string_view name) {
  const Function* const found = std::ranges::find(kFunctions, name, &Function::name);
  return found == std::end(kFunctions) ? nullptr : found;
}

}  // namespace kvasir::go
