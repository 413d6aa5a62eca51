#include "text/jinja/value.h"

#include <algorithm>
#include <charconv>
#include <cmath>

#include "base/check.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

bool ListsEqual(const ValueList& a, const ValueList& b) {
  return a.size() == b.size() && std::equal(a.begin(), a.end(), b.begin(), Equals);
}

// Compares the keys, or the keys and values, of two dicts in linear time.
bool ViewsEqual(const ValueList& a, const ValueList& b, bool has_values) {
  if (a.size() != b.size()) return false;
  DictObject other;
  for (const Value& item : b) {
    other.Set(has_values ? item.items()[0] : item, has_values ? item.items()[1] : Value());
  }
  return std::all_of(a.begin(), a.end(), [&](const Value& item) {
    const Value* found = other.Find(has_values ? item.items()[0] : item);
    return found != nullptr && (!has_values || Equals(*found, item.items()[1]));
  });
}

// Python compares dict keys and items views as sets, values by identity; generators by identity.
bool SequencesEqual(const Value& a, const Value& b) {
  if (a.object() == b.object()) return true;
  if (a.sequence_type() != b.sequence_type()) return false;
  switch (a.sequence_type()) {
    case SequenceType::kList:
    case SequenceType::kTuple:
    case SequenceType::kRange:
      return ListsEqual(a.items(), b.items());
    case SequenceType::kDictKeys:
    case SequenceType::kDictItems:
      return ViewsEqual(a.items(), b.items(), a.sequence_type() == SequenceType::kDictItems);
    default:
      return false;
  }
}

bool DictsEqual(const DictObject& a, const DictObject& b) {
  if (a.entries.size() != b.entries.size()) return false;
  return std::all_of(a.entries.begin(), a.entries.end(), [&](const auto& entry) {
    const Value* other = b.Find(entry.first);
    return other != nullptr && Equals(entry.second, *other);
  });
}

void AppendStringRepr(const TracedText& text, TracedText* out) {
  const std::string_view bytes = text.view();
  const bool double_quotes = bytes.find('\'') != bytes.npos && bytes.find('"') == bytes.npos;
  const char quote = double_quotes ? '"' : '\'';
  out->Append(std::string_view(&quote, 1), false);
  for (size_t i = 0; i < bytes.size();) {
    const size_t length = CharLength(bytes, i);
    const uint32_t c = CodePointAt(bytes, i);
    std::string escaped;
    if (c == '\\' || c == static_cast<uint32_t>(quote)) {
      escaped = {'\\', static_cast<char>(c)};
    } else if (c == '\n') {
      escaped = "\\n";
    } else if (c == '\r') {
      escaped = "\\r";
    } else if (c == '\t') {
      escaped = "\\t";
    } else if (!IsPrintable(c)) {
      escaped = PythonEscape(c);
    } else {
      escaped = bytes.substr(i, length);
    }
    out->Append(escaped, text.TrustedAt(i));
    i += length;
  }
  out->Append(std::string_view(&quote, 1), false);
}

void AppendListRepr(const ValueList& items, std::string_view open, std::string_view close,
                    TracedText* out) {
  out->Append(open, false);
  for (size_t i = 0; i < items.size(); ++i) {
    if (i > 0) out->Append(", ", false);
    AppendRepr(items[i], out);
  }
  out->Append(close, false);
}

void AppendSequenceRepr(const Value& value, TracedText* out) {
  const ValueList& items = value.items();
  switch (value.sequence_type()) {
    case SequenceType::kList:
      return AppendListRepr(items, "[", "]", out);
    case SequenceType::kTuple:
      return AppendListRepr(items, "(", items.size() == 1 ? ",)" : ")", out);
    case SequenceType::kDictKeys:
      return AppendListRepr(items, "dict_keys([", "])", out);
    case SequenceType::kDictValues:
      return AppendListRepr(items, "dict_values([", "])", out);
    case SequenceType::kDictItems:
      return AppendListRepr(items, "dict_items([", "])", out);
    case SequenceType::kRange: {
      const int64_t first = items.empty() ? 0 : items.front().as_int();
      const int64_t step = items.size() < 2 ? 1 : items[1].as_int() - first;
      const int64_t end = items.empty() ? 0 : items.back().as_int() + step;
      out->Append(step == 1 ? fmt::format("range({}, {})", first, end)
                            : fmt::format("range({}, {}, {})", first, end, step),
                  false);
      return;
    }
    case SequenceType::kIterator:
      out->Append("<generator object>", false);
      return;
  }
}

void AppendDictRepr(const DictObject& dict, TracedText* out) {
  out->Append("{", false);
  for (size_t i = 0; i < dict.entries.size(); ++i) {
    if (i > 0) out->Append(", ", false);
    AppendRepr(dict.entries[i].first, out);
    out->Append(": ", false);
    AppendRepr(dict.entries[i].second, out);
  }
  out->Append("}", false);
}

bool IsCycler(const Value& space) {
  return static_cast<const NamespaceObject*>(space.object())->is_cycler;
}

}  // namespace

Value Value::Undefined(std::string hint) {
  auto object = std::make_shared<UndefinedObject>();
  object->hint = std::move(hint);
  return Wrap(Kind::kUndefined, std::move(object));
}

Value Value::None() {
  Value value;
  value.kind_ = Kind::kNone;
  return value;
}

Value Value::Bool(bool b) {
  Value value;
  value.kind_ = Kind::kBool;
  value.integer_ = b ? 1 : 0;
  return value;
}

Value Value::Int(int64_t i) {
  Value value;
  value.kind_ = Kind::kInt;
  value.integer_ = i;
  return value;
}

Value Value::Float(double d) {
  Value value;
  value.kind_ = Kind::kFloat;
  value.number_ = d;
  return value;
}

Value Value::LongInt(double d, std::string digits) {
  auto object = std::make_shared<StringObject>();
  object->weight += static_cast<int64_t>(digits.size());
  object->text = TracedText(std::move(digits), false);
  Value value = Wrap(Kind::kFloat, std::move(object));
  value.number_ = d;
  return value;
}

std::string_view Value::long_digits() const {
  if (!is(Kind::kFloat) || object_ == nullptr) return {};
  return static_cast<const StringObject*>(object_.get())->text.view();
}

Value Value::String(TracedText text) {
  auto object = std::make_shared<StringObject>();
  object->text = std::move(text);
  return Wrap(Kind::kString, std::move(object));
}

Value Value::String(std::string_view text, bool trusted) {
  return String(TracedText(std::string(text), trusted));
}

Value Value::Sequence(ValueList items, SequenceType type) {
  auto object = std::make_shared<SequenceObject>();
  object->type = type;
  object->depth = 1;
  for (const Value& item : items) {
    object->depth = std::max(object->depth, item.container_depth() + 1);
    object->weight += item.weight();
  }
  if (object->depth > kMaxContainerDepth || object->weight > kMaxWeight) return None();
  object->items = std::move(items);
  return Wrap(Kind::kSequence, std::move(object));
}

Value Value::Dict(std::shared_ptr<DictObject> dict) {
  dict->depth = 1;
  for (const auto& [key, value] : dict->entries) {
    dict->depth = std::max({dict->depth, key.container_depth() + 1, value.container_depth() + 1});
    dict->weight += key.weight() + value.weight();
  }
  if (dict->depth > kMaxContainerDepth || dict->weight > kMaxWeight) return None();
  return Wrap(Kind::kDict, std::move(dict));
}

Value Value::Dict(std::initializer_list<std::pair<std::string_view, Value>> members) {
  auto dict = std::make_shared<DictObject>();
  for (const auto& [key, value] : members) dict->Set(String(key, false), value);
  return Dict(std::move(dict));
}

Value Value::With(std::string_view key, Value value) const {
  auto copy = std::make_shared<DictObject>();
  for (const auto& [name, member] : dict().entries) copy->Set(name, member);
  copy->Set(String(key, false), std::move(value));
  return Dict(std::move(copy));
}

Value Value::Wrap(Kind kind, std::shared_ptr<Object> object) {
  Value value;
  value.kind_ = kind;
  value.object_ = std::move(object);
  return value;
}

bool Value::is_sequence(SequenceType type) const {
  return is(Kind::kSequence) && sequence_type() == type;
}

bool Value::is_number() const { return is_integral() || is(Kind::kFloat); }

bool Value::is_indexable() const {
  return is_sequence(SequenceType::kList) || is_sequence(SequenceType::kTuple) ||
         is_sequence(SequenceType::kRange);
}

double Value::as_double() const {
  KV_CHECK(is_number());
  return is(Kind::kFloat) ? number_ : static_cast<double>(integer_);
}

const TracedText& Value::text() const {
  KV_CHECK(is(Kind::kString));
  return static_cast<const StringObject*>(object_.get())->text;
}

const ValueList& Value::items() const {
  KV_CHECK(is(Kind::kSequence));
  return static_cast<const SequenceObject*>(object_.get())->items;
}

SequenceType Value::sequence_type() const {
  KV_CHECK(is(Kind::kSequence));
  return static_cast<const SequenceObject*>(object_.get())->type;
}

const DictObject& Value::dict() const {
  KV_CHECK(is(Kind::kDict));
  return *static_cast<const DictObject*>(object_.get());
}

std::string Value::undefined_hint() const {
  if (!is(Kind::kUndefined) || object_ == nullptr) return "the value is undefined";
  return static_cast<const UndefinedObject*>(object_.get())->hint;
}

int Value::container_depth() const { return object_ == nullptr ? 0 : object_->depth; }

int64_t Value::weight() const {
  if (is(Kind::kString)) return 1 + static_cast<int64_t>(view().size());
  return object_ == nullptr ? 1 : object_->weight;
}

std::optional<std::string> HashKey(const Value& value) {
  switch (value.kind()) {
    case Kind::kString: {
      std::string key = "s";
      key += value.view();
      return key;
    }
    case Kind::kNone:
      return "N";
    case Kind::kUndefined:
      return "U";
    case Kind::kBool:
    case Kind::kInt:
      return fmt::format("n{}", value.as_int());
    case Kind::kFloat: {
      if (!value.long_digits().empty()) return fmt::format("n{}", value.long_digits());
      const double d = value.as_double();
      if (d == std::floor(d) && std::fabs(d) < 9.2e18) {
        return fmt::format("n{}", static_cast<int64_t>(d));
      }
      return "f" + FloatRepr(d);
    }
    case Kind::kSequence: {
      if (value.sequence_type() != SequenceType::kTuple) return std::nullopt;
      std::string key = "t(";
      for (const Value& item : value.items()) {
        const auto part = HashKey(item);
        if (!part) return std::nullopt;
        key += fmt::format("{}:", part->size());
        key += *part;
      }
      return key;
    }
    default:
      return std::nullopt;
  }
}

bool DictObject::Set(const Value& key, Value value) {
  auto hash = HashKey(key);
  if (!hash) return false;
  const auto [it, inserted] = index_.try_emplace(std::move(*hash), entries.size());
  if (inserted) {
    entries.emplace_back(key, std::move(value));
  } else {
    entries[it->second].second = std::move(value);
  }
  return true;
}

const Value* DictObject::Find(const Value& key) const {
  const auto hash = HashKey(key);
  if (!hash) return nullptr;
  const auto it = index_.find(*hash);
  return it == index_.end() ? nullptr : &entries[it->second].second;
}

const Value* DictObject::Find(std::string_view key) const {
  std::string hash = "s";
  hash += key;
  const auto it = index_.find(hash);
  return it == index_.end() ? nullptr : &entries[it->second].second;
}

std::string_view TypeName(const Value& value) {
  switch (value.kind()) {
    case Kind::kUndefined:
      return "Undefined";
    case Kind::kNone:
      return "NoneType";
    case Kind::kBool:
      return "bool";
    case Kind::kInt:
      return "int";
    case Kind::kFloat:
      return value.long_digits().empty() ? "float" : "int";
    case Kind::kString:
      return "str";
    case Kind::kDict:
      return "dict";
    case Kind::kNamespace:
      return "namespace";
    case Kind::kLoop:
      return "loop";
    case Kind::kMacro:
      return "macro";
    case Kind::kNative:
      return "function";
    case Kind::kSequence:
      break;
  }
  switch (value.sequence_type()) {
    case SequenceType::kList:
      return "list";
    case SequenceType::kTuple:
      return "tuple";
    case SequenceType::kRange:
      return "range";
    case SequenceType::kIterator:
      return "generator";
    case SequenceType::kDictKeys:
      return "dict_keys";
    case SequenceType::kDictValues:
      return "dict_values";
    case SequenceType::kDictItems:
      return "dict_items";
  }
  return "?";
}

bool IsTruthy(const Value& value) {
  switch (value.kind()) {
    case Kind::kUndefined:
    case Kind::kNone:
      return false;
    case Kind::kBool:
    case Kind::kInt:
      return value.as_int() != 0;
    case Kind::kFloat:
      return value.as_double() != 0;
    case Kind::kString:
      return !value.view().empty();
    case Kind::kSequence:
      return value.sequence_type() == SequenceType::kIterator || !value.items().empty();
    case Kind::kDict:
      return !value.dict().entries.empty();
    default:
      return true;
  }
}

bool Equals(const Value& a, const Value& b) {
  if (a.is_number() && b.is_number()) {
    if (a.is_integral() && b.is_integral()) return a.as_int() == b.as_int();
    if (!a.long_digits().empty() && !b.long_digits().empty()) {
      return a.long_digits() == b.long_digits();
    }
    return a.as_double() == b.as_double();
  }
  if (a.kind() != b.kind()) return false;
  switch (a.kind()) {
    case Kind::kUndefined:
    case Kind::kNone:
      return true;
    case Kind::kString:
      return a.view() == b.view();
    case Kind::kSequence:
      return SequencesEqual(a, b);
    case Kind::kDict:
      return a.object() == b.object() || DictsEqual(a.dict(), b.dict());
    default:
      return a.object() == b.object();
  }
}

StatusOr<bool> LessThan(const Value& a, const Value& b) {
  if (a.is_number() && b.is_number()) {
    if (a.is_integral() && b.is_integral()) return a.as_int() < b.as_int();
    return a.as_double() < b.as_double();
  }
  if (a.is(Kind::kString) && b.is(Kind::kString)) return a.view() < b.view();
  const bool ordered =
      a.is(Kind::kSequence) && b.is(Kind::kSequence) && a.sequence_type() == b.sequence_type() &&
      (a.sequence_type() == SequenceType::kList || a.sequence_type() == SequenceType::kTuple);
  if (ordered) {
    const size_t common = std::min(a.items().size(), b.items().size());
    for (size_t i = 0; i < common; ++i) {
      if (!Equals(a.items()[i], b.items()[i])) return LessThan(a.items()[i], b.items()[i]);
    }
    return a.items().size() < b.items().size();
  }
  for (const Value* side : {&a, &b}) {
    if (side->is(Kind::kUndefined)) return InvalidArgument("{}", side->undefined_hint());
  }
  return InvalidArgument("cannot order '{}' and '{}'", TypeName(a), TypeName(b));
}

std::string FloatRepr(double value) {
  if (std::isnan(value)) return "nan";
  if (std::isinf(value)) return value > 0 ? "inf" : "-inf";
  char buffer[40];
  const auto end =
      std::to_chars(buffer, buffer + sizeof(buffer), value, std::chars_format::scientific);
  const std::string scientific(buffer, end.ptr);
  const size_t e = scientific.find('e');
  const int exponent = std::stoi(scientific.substr(e + 1));
  const bool negative = scientific[0] == '-';
  std::string digits;
  for (const char c : scientific.substr(0, e)) {
    if (c >= '0' && c <= '9') digits += c;
  }
  std::string out;
  const int count = static_cast<int>(digits.size());
  if (exponent < -4 || exponent >= 16) {
    out = digits.substr(0, 1);
    if (count > 1) out += "." + digits.substr(1);
    out += fmt::format("e{}{:02d}", exponent < 0 ? '-' : '+', std::abs(exponent));
  } else if (exponent < 0) {
    out = "0." + std::string(static_cast<size_t>(-exponent - 1), '0') + digits;
  } else if (count <= exponent + 1) {
    out = digits + std::string(static_cast<size_t>(exponent + 1 - count), '0') + ".0";
  } else {
    out = digits.substr(0, static_cast<size_t>(exponent) + 1) + "." +
          digits.substr(static_cast<size_t>(exponent) + 1);
  }
  return negative ? "-" + out : out;
}

TracedText ToText(const Value& value) {
  if (value.is(Kind::kString)) return value.text();
  TracedText out;
  if (value.is(Kind::kNamespace) && !IsCycler(value)) {
    out.Append("<Namespace ", false);
    AppendDictRepr(static_cast<const NamespaceObject*>(value.object())->members, &out);
    out.Append(">", false);
    return out;
  }
  if (!value.is(Kind::kUndefined)) AppendRepr(value, &out);
  return out;
}

void AppendRepr(const Value& value, TracedText* out) {
  switch (value.kind()) {
    case Kind::kUndefined:
      return out->Append("Undefined", false);
    case Kind::kNone:
      return out->Append("None", false);
    case Kind::kBool:
      return out->Append(value.as_bool() ? "True" : "False", false);
    case Kind::kInt:
      return out->Append(fmt::format("{}", value.as_int()), false);
    case Kind::kFloat:
      if (!value.long_digits().empty()) return out->Append(value.long_digits(), false);
      return out->Append(FloatRepr(value.as_double()), false);
    case Kind::kString:
      return AppendStringRepr(value.text(), out);
    case Kind::kSequence:
      return AppendSequenceRepr(value, out);
    case Kind::kDict:
      return AppendDictRepr(value.dict(), out);
    case Kind::kNamespace:
      return out->Append(IsCycler(value) ? "<Cycler>" : "<Namespace {...}>", false);
    case Kind::kLoop:
      return out->Append("<LoopContext>", false);
    case Kind::kMacro:
      return out->Append("<Macro>", false);
    case Kind::kNative:
      return out->Append("<function>", false);
  }
}

}  // namespace kvasir::jinja
