// What a dot finds besides items: the attributes and methods of each type.
#include <algorithm>
#include <bit>
#include <cmath>
#include <iterator>
#include <optional>
#include <utility>

#include "text/jinja/filters.h"

namespace kvasir::jinja {
namespace {

// Lists and dicts cannot change, so a copy is the value itself.
StatusOr<Value> Copy(Runtime&, const Value& self, const Bound&) { return self; }

StatusOr<Value> DictGet(Runtime& runtime, const Value& self, const Bound& bound) {
  KV_RETURN_IF_ERROR(runtime.SpendOn(bound[0]));
  if (!HashKey(bound[0])) return InvalidArgument("unhashable type: '{}'", TypeName(bound[0]));
  if (const Value* found = self.dict().Find(bound[0])) return *found;
  return bound.has(1) ? bound[1] : Value::None();
}

template <SequenceType type>
StatusOr<Value> DictView(Runtime& runtime, const Value& self, const Bound&) {
  ValueList items;
  for (const auto& [key, value] : self.dict().entries) {
    if (type == SequenceType::kDictKeys) {
      items.push_back(key);
    } else if (type == SequenceType::kDictValues) {
      items.push_back(value);
    } else {
      KV_ASSIGN_OR_RETURN(Value pair, runtime.Sequence({key, value}, SequenceType::kTuple));
      items.push_back(std::move(pair));
    }
  }
  return runtime.Sequence(std::move(items), type);
}

StatusOr<Value> SequenceCount(Runtime& runtime, const Value& self, const Bound& bound) {
  int64_t count = 0;
  for (const Value& item : self.items()) {
    KV_RETURN_IF_ERROR(runtime.Spend(1));
    KV_RETURN_IF_ERROR(runtime.SpendOnComparison(item, bound[0]));
    if (Equals(item, bound[0])) ++count;
  }
  return Value::Int(count);
}

StatusOr<Value> SequenceIndex(Runtime& runtime, const Value& self, const Bound& bound) {
  for (size_t i = 0; i < self.items().size(); ++i) {
    KV_RETURN_IF_ERROR(runtime.Spend(1));
    KV_RETURN_IF_ERROR(runtime.SpendOnComparison(self.items()[i], bound[0]));
    if (Equals(self.items()[i], bound[0])) return Value::Int(static_cast<int64_t>(i));
  }
  return InvalidArgument("the value is not in the {}", TypeName(self));
}

StatusOr<Value> BitLength(Runtime&, const Value& self, const Bound&) {
  const auto bits = static_cast<uint64_t>(self.as_int());
  return Value::Int(static_cast<int64_t>(std::bit_width(self.as_int() < 0 ? 0 - bits : bits)));
}

StatusOr<Value> IsWhole(Runtime&, const Value& self, const Bound&) {
  const double number = self.as_double();
  return Value::Bool(std::isfinite(number) && std::trunc(number) == number);
}

// A bool becomes an int.
Value RealPart(const Value& number) {
  return number.is_integral() ? Value::Int(number.as_int()) : number;
}

StatusOr<Value> Conjugate(Runtime&, const Value& self, const Bound&) { return RealPart(self); }

const NativeEntry* FindMethod(const Value& value, std::string_view name) {
  static const std::vector<NativeEntry> kOfDicts = {{"get", DictGet, {"key", "default"}, 1},
                                                    {"keys", DictView<SequenceType::kDictKeys>},
                                                    {"values", DictView<SequenceType::kDictValues>},
                                                    {"items", DictView<SequenceType::kDictItems>},
                                                    {"copy", Copy}};
  static const std::vector<NativeEntry> kOfSequences = {{"count", SequenceCount, {"value"}, 1},
                                                        {"index", SequenceIndex, {"value"}, 1},
                                                        {"copy", Copy}};
  static const std::vector<NativeEntry> kOfInts = {{"bit_length", BitLength},
                                                   {"conjugate", Conjugate}};
  static const std::vector<NativeEntry> kOfFloats = {{"is_integer", IsWhole},
                                                     {"conjugate", Conjugate}};
  if (value.is(Kind::kDict)) return FindNative(kOfDicts, name);
  if (value.is(Kind::kFloat)) return FindNative(kOfFloats, name);
  if (value.is_integral()) return FindNative(kOfInts, name);
  if (value.is_indexable()) {
    const bool lacks = name == "copy" && !value.is_sequence(SequenceType::kList);
    return lacks ? nullptr : FindNative(kOfSequences, name);
  }
  if (!value.is(Kind::kString)) return nullptr;
  for (const auto* table : {&StringMethods(), &SearchMethods(), &ClassMethods()}) {
    if (const NativeEntry* const method = FindNative(*table, name)) return method;
  }
  return nullptr;
}

// Methods that change an object do not exist, as in jinja2's immutable sandbox.
bool Mutates(const Value& value, std::string_view name) {
  static constexpr std::string_view kDict[] = {"clear", "pop", "popitem", "setdefault", "update"};
  static constexpr std::string_view kList[] = {"append", "clear", "pop",    "reverse",
                                               "insert", "sort",  "extend", "remove"};
  if (value.is(Kind::kDict)) {
    return std::find(std::begin(kDict), std::end(kDict), name) != std::end(kDict);
  }
  return value.is_sequence(SequenceType::kList) &&
         std::find(std::begin(kList), std::end(kList), name) != std::end(kList);
}

}  // namespace

std::optional<Value> FindAttribute(const Value& value, std::string_view name) {
  if (value.is(Kind::kNamespace)) {
    const auto& members = static_cast<const NamespaceObject*>(value.object())->members;
    const Value* const found = members.Find(name);
    return found == nullptr ? std::nullopt : std::optional<Value>(*found);
  }
  if (value.is(Kind::kSequence) && static_cast<SequenceObject*>(value.object())->is_group) {
    if (name == "grouper") return value.items()[0];
    if (name == "list") return value.items()[1];
  }
  if (value.is_number()) {
    const bool is_int = value.is_integral() || !value.long_digits().empty();
    if (name == "real" || (name == "numerator" && is_int)) return RealPart(value);
    if (name == "imag") return is_int ? Value::Int(0) : Value::Float(0);
    if (name == "denominator" && is_int) return Value::Int(1);
  }
  if (Mutates(value, name)) {
    return Value::Undefined(
        fmt::format("'{}' would change the {}, which templates cannot do", name, TypeName(value)));
  }
  const NativeEntry* const method = FindMethod(value, name);
  if (method == nullptr) return std::nullopt;
  return MakeNative(method, value);
}

}  // namespace kvasir::jinja
