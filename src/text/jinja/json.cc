#include "text/jinja/json.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/json_escapes.h"
#include "text/jinja/runtime.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

// A key, string, array or object takes some hundred bytes, however few it has in JSON.
constexpr size_t kMaxObjects = 1'000'000;
// A hostile text can put all keys of an object into one hash bucket, where each is compared with
// the others. This limit allows one object of 10,000 members, or any number with a few hundred
// each.
constexpr uint64_t kMaxKeyComparisons = 50'000'000;

// What the library says, without its "[json.exception...]" tag and without the text it read last.
std::string ParseProblem(std::string_view what) {
  const size_t tag = what.find("] ");
  if (tag != what.npos) what.remove_prefix(tag + 2);
  return std::string(what.substr(0, std::min(what.find("; last read"), what.find(" parsing '"))));
}

// Builds values bottom-up from the parser's events.
class Builder : public nlohmann::json_sax<nlohmann::json> {
 public:
  explicit Builder(size_t max_values) : max_values_(max_values) {}

  StatusOr<Value> Take() {
    if (!status_.ok()) return status_;
    return std::move(result_);
  }

  bool null() override { return Add(Value::None()); }
  bool boolean(bool value) override { return Add(Value::Bool(value)); }
  bool number_integer(number_integer_t value) override { return Add(Value::Int(value)); }
  bool number_unsigned(number_unsigned_t value) override {
    if (value > static_cast<uint64_t>(INT64_MAX)) {
      return Add(Value::LongInt(static_cast<double>(value), fmt::format("{}", value)));
    }
    return Add(Value::Int(static_cast<int64_t>(value)));
  }
  bool number_float(number_float_t value, const string_t& text) override {
    if (text.find_first_of(".eE") == string_t::npos) return Add(Value::LongInt(value, text));
    return Add(Value::Float(value));
  }
  bool string(string_t& value) override {
    return Add(Value::String(TracedText(std::move(value), false)));
  }
  bool binary(binary_t&) override { return false; }  // Not part of JSON text.
  bool start_object(std::size_t) override { return Open(std::make_shared<DictObject>()); }
  bool start_array(std::size_t) override { return Open(nullptr); }
  bool key(string_t& value) override {
    Container& object = open_.back();
    object.key = Value::String(TracedText(std::move(value), false));
    comparisons_ += object.dict->entries.size();
    if (comparisons_ > kMaxKeyComparisons) {
      return Refuse(
          "has objects with too many members; the limit is 10,000 in one, less in several");
    }
    return CountObject();
  }
  bool end_object() override { return Close(Value::Dict(std::move(open_.back().dict))); }
  bool end_array() override { return Close(Value::Sequence(std::move(open_.back().items))); }
  bool parse_error(std::size_t, const std::string&,
                   const nlohmann::detail::exception& what) override {
    status_ = InvalidArgument("is not valid JSON: {}", ParseProblem(what.what()));
    return false;
  }

 private:
  struct Container {
    std::shared_ptr<DictObject> dict;  // Null in a list.
    ValueList items;
    Value key;
  };

  bool Refuse(std::string_view problem) {
    status_ = ResourceExhausted("{}", problem);
    return false;
  }
  bool CountObject() {
    if (++objects_ <= kMaxObjects) return true;
    return Refuse(fmt::format("has more than {} strings, arrays and objects", kMaxObjects));
  }
  bool Open(std::shared_ptr<DictObject> dict) {
    if (open_.size() >= static_cast<size_t>(kMaxJsonDepth)) {
      return Refuse(fmt::format("is nested deeper than {} levels", kMaxJsonDepth));
    }
    open_.emplace_back().dict = std::move(dict);
    return true;
  }
  bool Close(Value value) {
    open_.pop_back();
    return Add(std::move(value));
  }
  bool Add(Value value) {
    if (value.object() != nullptr && !CountObject()) return false;
    if (++values_ > max_values_) return Refuse(fmt::format("has more than {} values", max_values_));
    if (open_.empty()) {
      result_ = std::move(value);
    } else if (open_.back().dict != nullptr) {
      open_.back().dict->Set(open_.back().key, std::move(value));
    } else {
      open_.back().items.push_back(std::move(value));
    }
    return true;
  }

  const size_t max_values_;
  Status status_;
  Value result_;
  size_t objects_ = 0;
  size_t values_ = 0;
  uint64_t comparisons_ = 0;
  std::vector<Container> open_;
};

class Dumper {
 public:
  Dumper(Runtime* runtime, const JsonStyle* style) : runtime_(*runtime), style_(*style) {}

  Status Dump(const Value& value, int level) {
    switch (value.kind()) {
      case Kind::kNone:
        out_.Append("null", false);
        return OkStatus();
      case Kind::kBool:
        out_.Append(value.as_bool() ? "true" : "false", false);
        return OkStatus();
      case Kind::kInt:
        out_.Append(fmt::format("{}", value.as_int()), false);
        return OkStatus();
      case Kind::kFloat:
        out_.Append(value.long_digits().empty() ? FloatText(value.as_double())
                                                : std::string(value.long_digits()),
                    false);
        return OkStatus();
      case Kind::kString:
        DumpString(value.text());
        return OkStatus();
      case Kind::kSequence:
        if (!value.is_sequence(SequenceType::kList) && !value.is_sequence(SequenceType::kTuple)) {
          break;
        }
        return DumpList(value.items(), level);
      case Kind::kDict:
        return DumpDict(value.dict(), level);
      default:
        break;
    }
    return InvalidArgument("object of type {} is not JSON serializable{}", TypeName(value),
                           value.is(Kind::kUndefined) ? ": " + value.undefined_hint() : "");
  }

  TracedText Take() { return std::move(out_); }

 private:
  static std::string FloatText(double value) {
    if (std::isnan(value)) return "NaN";
    if (std::isinf(value)) return value > 0 ? "Infinity" : "-Infinity";
    return FloatRepr(value);
  }

  void DumpString(const TracedText& text) {
    out_.Append("\"", false);
    const std::string_view bytes = text.view();
    size_t copied = 0;
    for (size_t i = 0; i < bytes.size(); i += CharLength(bytes, i)) {
      const std::string escaped = Escape(CodePointAt(bytes, i));
      if (escaped.empty()) continue;
      out_.AppendSlice(text, copied, i);
      out_.Append(escaped, text.TrustedAt(i));
      copied = i + CharLength(bytes, i);
    }
    out_.AppendSlice(text, copied, bytes.size());
    out_.Append("\"", false);
  }

  // How the character is written; empty: as it is.
  std::string Escape(uint32_t c) const {
    static constexpr std::string_view kFrom = "\"\\\n\r\t\b\f";
    static constexpr std::string_view kTo = "\"\\nrtbf";
    const size_t simple = c < 0x80 ? kFrom.find(static_cast<char>(c)) : kFrom.npos;
    if (simple != kFrom.npos) return {'\\', kTo[simple]};
    if (c >= 0x20 && (c < 0x7f || !style_.ensure_ascii)) return {};
    if (c < 0x10000) return fmt::format("\\u{:04x}", c);
    return fmt::format("\\u{:04x}\\u{:04x}", 0xd800 + ((c - 0x10000) >> 10),
                       0xdc00 + ((c - 0x10000) & 0x3ff));
  }

  Status Newline(int level) {
    if (!style_.indent) return OkStatus();
    out_.Append("\n", false);
    KV_RETURN_IF_ERROR(runtime_.CheckOutput(out_.size()));
    KV_RETURN_IF_ERROR(runtime_.Spend(level / 4));
    KV_RETURN_IF_ERROR(runtime_.Allocate(style_.indent->size() * static_cast<size_t>(level) + 1));
    for (int i = 0; i < level; ++i) out_.Append(*style_.indent);
    return OkStatus();
  }

  Status DumpList(const ValueList& items, int level) {
    if (items.empty()) {
      out_.Append("[]", false);
      return OkStatus();
    }
    out_.Append("[", false);
    for (size_t i = 0; i < items.size(); ++i) {
      KV_RETURN_IF_ERROR(runtime_.Allocate(style_.item_separator.size()));
      if (i > 0) out_.Append(style_.item_separator);
      KV_RETURN_IF_ERROR(Newline(level + 1));
      KV_RETURN_IF_ERROR(Dump(items[i], level + 1));
    }
    KV_RETURN_IF_ERROR(Newline(level));
    out_.Append("]", false);
    return OkStatus();
  }

  Status DumpKey(const Value& key) {
    if (key.is(Kind::kString)) {
      DumpString(key.text());
      return OkStatus();
    }
    if (!key.is_number() && !key.is(Kind::kNone)) {
      return InvalidArgument("JSON keys must be str, int, float, bool or None, not {}",
                             TypeName(key));
    }
    out_.Append("\"", false);
    KV_RETURN_IF_ERROR(Dump(key, 0));
    out_.Append("\"", false);
    return OkStatus();
  }

  Status DumpDict(const DictObject& dict, int level) {
    if (dict.entries.empty()) {
      out_.Append("{}", false);
      return OkStatus();
    }
    std::vector<const std::pair<Value, Value>*> entries;
    for (const auto& entry : dict.entries) entries.push_back(&entry);
    Status order;
    if (style_.sort_keys) {
      std::stable_sort(entries.begin(), entries.end(), [&](const auto* a, const auto* b) {
        const StatusOr<bool> less = LessThan(a->first, b->first);
        if (!less.ok()) order = less.status();
        return less.ok() && *less;
      });
      KV_RETURN_IF_ERROR(order);
    }
    out_.Append("{", false);
    for (size_t i = 0; i < entries.size(); ++i) {
      KV_RETURN_IF_ERROR(
          runtime_.Allocate(style_.item_separator.size() + style_.key_separator.size()));
      if (i > 0) out_.Append(style_.item_separator);
      KV_RETURN_IF_ERROR(Newline(level + 1));
      KV_RETURN_IF_ERROR(DumpKey(entries[i]->first));
      out_.Append(style_.key_separator);
      KV_RETURN_IF_ERROR(Dump(entries[i]->second, level + 1));
    }
    KV_RETURN_IF_ERROR(Newline(level));
    out_.Append("}", false);
    return OkStatus();
  }

  Runtime& runtime_;
  const JsonStyle& style_;
  TracedText out_;
};

}  // namespace

StatusOr<TracedText> DumpJson(Runtime& runtime, const Value& value, const JsonStyle& style) {
  KV_RETURN_IF_ERROR(runtime.Spend(value.weight() / 4));
  KV_RETURN_IF_ERROR(runtime.Allocate(static_cast<size_t>(value.weight()) * 2));
  Dumper dumper(&runtime, &style);
  KV_RETURN_IF_ERROR(dumper.Dump(value, 0));
  return dumper.Take();
}

StatusOr<Value> ParseJson(std::string_view json, size_t max_values) {
  // A value weighs at most as much as its JSON has bytes, so this also ensures kMaxWeight.
  if (json.size() > kMaxJsonBytes) {
    return ResourceExhausted("has {} bytes of JSON; at most {} MiB are supported", json.size(),
                             kMaxJsonBytes >> 20);
  }
  if (json.find_first_not_of(" \t\r\n") == json.npos) return InvalidArgument("is empty");
  std::string repaired;
  json = RepairSurrogates(json, &repaired);
  Builder builder(max_values);
  nlohmann::json::sax_parse(json.begin(), json.end(), &builder);
  return builder.Take();
}

std::string_view JsonTypeName(const Value& value) {
  switch (value.kind()) {
    case Kind::kNone:
      return "null";
    case Kind::kBool:
      return "a boolean";
    case Kind::kInt:
    case Kind::kFloat:
      return "a number";
    case Kind::kString:
      return "a string";
    case Kind::kSequence:
      return "an array";
    default:
      return "an object";
  }
}

}  // namespace kvasir::jinja
