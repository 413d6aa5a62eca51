// The tests behind `is`.
#include <algorithm>

#include "text/jinja/runtime.h"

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
  size_t argument_count = 1;  // `relates` takes 0 or 1 arguments.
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
    {"odd", nullptr, IsOdd, 0},
    {"even", nullptr, IsEven, 0},
    {"divisibleby", nullptr, IsDivisible},
    {"sameas", nullptr, IsSame},
    {"in", nullptr, IsIn},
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

std::string KnownTests() {
  std::string known;
  for (const Test& test : kTests)
    known += fmt::format("{}{}", known.empty() ? "" : ", ", test.name);
  return known;
}

}  // namespace

StatusOr<bool> ApplyTest(Runtime& runtime, std::string_view name, const Value& input,
                         const Arguments& arguments) {
  KV_RETURN_IF_ERROR(runtime.Spend(1));
  KV_RETURN_IF_ERROR(runtime.SpendOnCall(input, arguments));
  const auto* const test = std::find_if(std::begin(kTests), std::end(kTests),
                                        [name](const Test& t) { return t.name == name; });
  if (test == std::end(kTests)) {
    return InvalidArgument("unknown test '{}' (known: {})", name, KnownTests());
  }
  const size_t wanted = test->relates == nullptr ? 0 : test->argument_count;
  if (arguments.positional.size() != wanted || !arguments.named.empty()) {
    return InvalidArgument("test '{}': takes {} arguments", name, wanted);
  }
  if (test->relates == nullptr) return test->is_of_type(input);
  const StatusOr<bool> result =
      test->relates(runtime, input, wanted == 0 ? Value() : arguments.positional[0]);
  if (!result.ok()) return WithPrefix(result.status(), fmt::format("test '{}'", name));
  return result;
}

}  // namespace kvasir::jinja
