// The tests behind `is`.
#include <algorithm>

#include "base/strings.h"
#include "text/jinja/filters.h"
#include "text/jinja/strings.h"

namespace kvasir::jinja {
namespace {

StatusOr<bool> Leaves(Runtime& runtime, const Value& value, const Value& by, int64_t remainder) {
  KV_ASSIGN_OR_RETURN(const Value rest, BinaryOperation(runtime, "%", value, by));
  return Equals(rest, Value::Int(remainder));
}

StatusOr<bool> IsDivisible(Runtime& runtime, const Value& value, const Value& by) {
  return Leaves(runtime, value, by, 0);
}

StatusOr<bool> IsEven(Runtime& runtime, const Value& value, const Value&) {
  return Leaves(runtime, value, Value::Int(2), 0);
}

StatusOr<bool> IsOdd(Runtime& runtime, const Value& value, const Value&) {
  return Leaves(runtime, value, Value::Int(2), 1);
}

StatusOr<bool> IsSame(Runtime& runtime, const Value& a, const Value& b) {
  if (a.kind() != b.kind()) return false;
  // Python shares equal short strings and small ints; templates compare such.
  if (a.is_number() || a.is(Kind::kString)) return Compare(runtime, "==", a, b);
  return a.object() == b.object();
}

StatusOr<bool> IsIn(Runtime& runtime, const Value& item, const Value& container) {
  return Contains(runtime, container, item);
}

template <bool upper>
StatusOr<bool> HasCase(Runtime& runtime, const Value& value, const Value&) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(value));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  return HasOnlyCase(text.view(), upper);
}

bool IsTestName(std::string_view name);

// jinja2 looks the value up in a dict.
template <bool (*exists)(std::string_view)>
StatusOr<bool> IsNameOf(Runtime&, const Value& value, const Value&) {
  if (value.is(Kind::kDict) || value.is_sequence(SequenceType::kList)) {
    return InvalidArgument("unhashable type: '{}'", TypeName(value));
  }
  return value.is(Kind::kString) && exists(value.view());
}

constexpr char kEqual[] = "==", kUnequal[] = "!=", kLess[] = "<",
               kLessOrEqual[] = "<=", kGreater[] = ">", kGreaterOrEqual[] = ">=";

template <const char* op>
StatusOr<bool> Compares(Runtime& runtime, const Value& a, const Value& b) {
  return Compare(runtime, op, a, b);
}

struct Test {
  std::string_view name;
  bool (*is_of_type)(const Value& value) = nullptr;  // Tests of the value's type have this only.
  StatusOr<bool> (*relates)(Runtime& runtime, const Value& value, const Value& other) = nullptr;
  size_t argument_count = 1;             // `relates` takes 0 or 1 arguments.
  std::string_view parameter = "other";  // The name under which its argument may be given.
};

constexpr Test kTests[] = {
    {"defined", [](const Value& v) { return !v.is(Kind::kUndefined); }},
    {"undefined", [](const Value& v) { return v.is(Kind::kUndefined); }},
    {"none", [](const Value& v) { return v.is(Kind::kNone); }},
    {"boolean", [](const Value& v) { return v.is(Kind::kBool); }},
    {"true", [](const Value& v) { return v.is(Kind::kBool) && v.as_bool(); }},
    {"false", [](const Value& v) { return v.is(Kind::kBool) && !v.as_bool(); }},
    {"integer", [](const Value& v) { return v.is(Kind::kInt) || !v.long_digits().empty(); }},
    {"float", [](const Value& v) { return v.is(Kind::kFloat) && v.long_digits().empty(); }},
    {"number", [](const Value& v) { return v.is_number(); }},
    {"string", [](const Value& v) { return v.is(Kind::kString); }},
    {"mapping", [](const Value& v) { return v.is(Kind::kDict); }},
    {"iterable",
     [](const Value& v) {
       return v.is(Kind::kString) || v.is(Kind::kSequence) || v.is(Kind::kDict) ||
              v.is(Kind::kUndefined) || v.is(Kind::kLoop);
     }},
    {"sequence",
     [](const Value& v) {
       return v.is(Kind::kString) || v.is_indexable() || v.is(Kind::kDict) ||
              v.is(Kind::kUndefined);
     }},
    {"callable",
     [](const Value& v) {
       return v.is(Kind::kMacro) || v.is(Kind::kNative) || v.is(Kind::kLoop) ||
              v.is(Kind::kUndefined);
     }},
    {"escaped", IsMarkup},
    {"lower", nullptr, HasCase<false>, 0},
    {"upper", nullptr, HasCase<true>, 0},
    {"filter", nullptr, IsNameOf<IsFilterName>, 0},
    {"test", nullptr, IsNameOf<IsTestName>, 0},
    {"odd", nullptr, IsOdd, 0},
    {"even", nullptr, IsEven, 0},
    {"divisibleby", nullptr, IsDivisible, 1, "num"},
    {"sameas", nullptr, IsSame},
    {"in", nullptr, IsIn, 1, "seq"},
    {"==", nullptr, Compares<kEqual>},
    {"eq", nullptr, Compares<kEqual>},
    {"equalto", nullptr, Compares<kEqual>},
    {"!=", nullptr, Compares<kUnequal>},
    {"ne", nullptr, Compares<kUnequal>},
    {"<", nullptr, Compares<kLess>},
    {"lt", nullptr, Compares<kLess>},
    {"lessthan", nullptr, Compares<kLess>},
    {"<=", nullptr, Compares<kLessOrEqual>},
    {"le", nullptr, Compares<kLessOrEqual>},
    {">", nullptr, Compares<kGreater>},
    {"gt", nullptr, Compares<kGreater>},
    {"greaterthan", nullptr, Compares<kGreater>},
    {">=", nullptr, Compares<kGreaterOrEqual>},
    {"ge", nullptr, Compares<kGreaterOrEqual>},
};

const Test* FindTest(std::string_view name) {
  const auto* const test = std::find_if(std::begin(kTests), std::end(kTests),
                                        [name](const Test& t) { return t.name == name; });
  return test == std::end(kTests) ? nullptr : test;
}

bool IsTestName(std::string_view name) { return FindTest(name) != nullptr; }

std::string KnownTests() { return JoinTexts(kTests, ", ", &Test::name); }

}  // namespace

StatusOr<bool> ApplyTest(Runtime& runtime, std::string_view name, const Value& input,
                         const Arguments& arguments) {
  KV_RETURN_IF_ERROR(runtime.Spend(1));
  KV_RETURN_IF_ERROR(runtime.SpendOnCall(input, arguments));
  const Test* const test = FindTest(name);
  if (test == nullptr) {
    return InvalidArgument("unknown test '{}' (known: {})", name, KnownTests());
  }
  const size_t wanted = test->relates == nullptr ? 0 : test->argument_count;
  const Value* const other =
      arguments.positional.empty() ? arguments.Named(test->parameter) : &arguments.positional[0];
  if (arguments.positional.size() + arguments.named.size() != wanted ||
      (wanted > 0 && other == nullptr)) {
    return InvalidArgument("test '{}': takes {} arguments", name, wanted);
  }
  if (test->relates == nullptr) return test->is_of_type(input);
  const StatusOr<bool> result = test->relates(runtime, input, wanted == 0 ? Value() : *other);
  if (!result.ok()) return WithPrefix(result.status(), fmt::format("test '{}'", name));
  return result;
}

}  // namespace kvasir::jinja
