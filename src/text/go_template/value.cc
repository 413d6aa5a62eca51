#include "text/go_template/value.h"

#include <fmt/format.h>

#include <charconv>
#include <cmath>
#include <cstdlib>

#include "text/utf8.h"

namespace kvasir::go {

struct Value::Container {
  std::vector<Value> items = {};
  std::vector<std::string> keys = {};
  std::span<const Field> fields = {};
  Style style = Style::kPlain;
};

Value::Value(Kind kind, Container container)
    : kind_(kind),
      container_(std::make_shared<const Container>(std::move(container))),
      end_(container_->items.size()) {}

Value Value::Bool(bool value) {
  Value made = Int(value ? 1 : 0);
  made.kind_ = Kind::kBool;
  return made;
}

Value Value::Int(int64_t value) {
  Value made;
  made.kind_ = Kind::kInt;
  made.integer_ = value;
  return made;
}

Value Value::Float(double value) {
  Value made;
  made.kind_ = Kind::kFloat;
  made.float_ = value;
  return made;
}

Value Value::String(TracedText text) {
  return String(std::make_shared<const TracedText>(std::move(text)));
}

Value Value::String(std::shared_ptr<const TracedText> text) {
  Value made;
  made.kind_ = Kind::kString;
  made.text_ = std::move(text);
  return made;
}

Value Value::List(std::vector<Value> items, Style style) {
  return Value(Kind::kList, {.items = std::move(items), .style = style});
}

Value Value::Map(Entries entries, Style style) {
  Container map = {.style = style};
  for (auto& [key, value] : entries) {
    map.keys.push_back(std::move(key));
    map.items.push_back(std::move(value));
  }
  return Value(Kind::kMap, std::move(map));
}

Value Value::Struct(std::span<const Field> fields, std::vector<Value> values) {
  return Value(Kind::kStruct, {.items = std::move(values), .fields = fields});
}

Value Value::NullIfEmpty() const {
  Value copy = *this;
  copy.is_null_ = begin_ == end_;
  return copy;
}

Value Value::Slice(size_t begin, size_t end) const {
  Value part = *this;
  part.begin_ = begin_ + begin;
  part.end_ = begin_ + end;
  return part;
}

std::span<const Value> Value::items() const {
  return std::span(container_->items).subspan(begin_, end_ - begin_);
}
std::span<const std::string> Value::keys() const { return container_->keys; }
std::span<const Field> Value::fields() const { return container_->fields; }
Style Value::style() const { return container_->style; }

const Value* Value::Find(std::string_view name) const {
  for (size_t i = 0; i < end_; ++i) {
    const bool fits = is(Kind::kMap) ? keys()[i] == name : fields()[i].name == name;
    if (fits) return &container_->items[i];
  }
  return nullptr;
}

namespace {

// The fewest digits that read back as `value`. They get an exponent outside [10^least, 10^limit).
std::string FloatText(double value, int least, int limit) {
  char buffer[32];
  const char* const end =
      std::to_chars(buffer, buffer + sizeof buffer, value, std::chars_format::scientific).ptr;
  std::string text(buffer, static_cast<size_t>(end - buffer));
  const size_t mark = text.find('e');
  if (mark == std::string::npos) return text;  // It is not finite.
  const int exponent = std::atoi(text.c_str() + mark + 1);
  if (exponent < least || exponent >= limit) return text;
  text.resize(mark);
  std::erase_if(text, [](char c) { return c == '.' || c == '-'; });
  if (exponent < 0) text.insert(0, static_cast<size_t>(-exponent), '0');
  const size_t whole = exponent < 0 ? 1 : static_cast<size_t>(exponent) + 1;
  if (text.size() > whole) {
    text.insert(whole, 1, '.');
  } else {
    text.resize(whole, '0');
  }
  return std::signbit(value) ? '-' + text : text;
}

std::string JsonNumber(double value) {
  std::string text = FloatText(value, -6, 21);
  if (const size_t at = text.find("e-0"); at != std::string::npos) text.erase(at + 2, 1);
  return text;
}

// Go also escapes the characters that HTML or JavaScript would interpret.
std::string JsonString(std::string_view text) {
  constexpr std::string_view kEscaped = "\"\\\b\f\n\r\t", kLetters = "\"\\bfnrt";
  std::string quoted = "\"";
  for (size_t at = 0; at < text.size();) {
    const Utf8Char next = DecodeUtf8(text, at);
    const uint32_t c = next.valid ? next.code_point : kReplacementCharacter;
    if (const size_t letter = kEscaped.find(text[at]); letter != std::string_view::npos) {
      quoted += {'\\', kLetters[letter]};
    } else if (!next.valid || c < ' ' || c == '<' || c == '>' || c == '&' || c == 0x2028 ||
               c == 0x2029) {
      quoted += fmt::format("\\u{:04x}", c);
    } else {
      quoted += text.substr(at, next.length);
    }
    at += next.valid ? next.length : 1;
  }
  return quoted + '"';
}

Status AppendUntrusted(Runtime& runtime, std::string_view text, TracedText* out) {
  KV_RETURN_IF_ERROR(runtime.Spend(1 + std::ssize(text) / 256));
  KV_RETURN_IF_ERROR(runtime.CheckOutput(out->size() + text.size()));
  out->Append(text, /*trusted=*/false);
  return OkStatus();
}

Status AppendJsonString(Runtime& runtime, std::string_view text, TracedText* out) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  return AppendUntrusted(runtime, JsonString(text), out);
}

bool IsLeftOut(const Field& field, const Value& value) {
  const bool may_be_empty = value.is(Kind::kString) || value.is(Kind::kList);
  return field.is_optional && (value.is(Kind::kNil) || (may_be_empty && !IsTrue(value)));
}

Status AppendJsonContainer(Runtime& runtime, const Value& value, TracedText* out) {
  const std::span<const Value> items = value.items();
  if (value.style() == Style::kOneOrList && items.size() == 1) {
    return AppendJson(runtime, items[0], out);
  }
  const bool is_list = value.is(Kind::kList);
  out->Append(is_list ? "[" : "{", /*trusted=*/false);
  std::string_view separator;
  for (size_t i = 0; i < items.size(); ++i) {
    if (value.is(Kind::kStruct) && IsLeftOut(value.fields()[i], items[i])) continue;
    out->Append(std::exchange(separator, ","), /*trusted=*/false);
    if (!is_list) {
      const std::string_view key =
          value.is(Kind::kMap) ? std::string_view(value.keys()[i]) : value.fields()[i].json_name;
      KV_RETURN_IF_ERROR(AppendJsonString(runtime, key, out));
      out->Append(":", /*trusted=*/false);
    }
    KV_RETURN_IF_ERROR(AppendJson(runtime, items[i], out));
  }
  return AppendUntrusted(runtime, is_list ? "]" : "}", out);
}

Status AppendContainer(Runtime& runtime, const Value& value, TracedText* out) {
  const std::span<const Value> items = value.items();
  const bool is_map = value.is(Kind::kMap), is_struct = value.is(Kind::kStruct);
  if (value.style() == Style::kJson) {
    return is_map && items.empty() ? AppendUntrusted(runtime, "{}", out)
                                   : AppendJson(runtime, value, out);
  }
  if (value.style() == Style::kOneOrList && items.size() < 2) {
    return items.empty() ? OkStatus() : AppendText(runtime, items[0], out);
  }
  out->Append(is_map ? "map[" : is_struct ? "{" : "[", /*trusted=*/false);
  for (size_t i = 0; i < items.size(); ++i) {
    if (i > 0) out->Append(" ", /*trusted=*/false);
    if (is_map) KV_RETURN_IF_ERROR(AppendUntrusted(runtime, value.keys()[i] + ':', out));
    KV_RETURN_IF_ERROR(AppendText(runtime, items[i], out));
  }
  return AppendUntrusted(runtime, is_struct ? "}" : "]", out);
}

}  // namespace

bool IsTrue(const Value& value) {
  if (value.is(Kind::kString)) return !value.text().empty();
  if (value.is(Kind::kFloat)) return value.as_float() != 0;
  if (value.is_container()) return value.is(Kind::kStruct) || !value.items().empty();
  return value.as_int() != 0;
}

std::string_view TypeName(const Value& value) {
  constexpr std::string_view kNames[] = {
      "<nil>", "bool", "int", "float64", "string", "[]interface {}", "map[string]interface {}",
      "struct"};
  return kNames[static_cast<size_t>(value.kind())];
}

Status AppendText(Runtime& runtime, const Value& value, TracedText* out) {
  if (value.is_container()) return AppendContainer(runtime, value, out);
  if (value.is(Kind::kNil)) return AppendUntrusted(runtime, "<nil>", out);
  if (value.is(Kind::kFloat)) {
    return AppendUntrusted(runtime, FloatText(value.as_float(), -4, 6), out);
  }
  if (!value.is(Kind::kString)) return AppendJson(runtime, value, out);
  const TracedText& text = value.text();
  KV_RETURN_IF_ERROR(runtime.Spend(1 + std::ssize(text.runs()) + std::ssize(text.view()) / 256));
  KV_RETURN_IF_ERROR(runtime.CheckOutput(out->size() + text.size()));
  KV_RETURN_IF_ERROR(runtime.Allocate(text.runs().size() * sizeof(TracedText::Run)));
  out->Append(text);
  return OkStatus();
}

Status AppendJson(Runtime& runtime, const Value& value, TracedText* out) {
  if (value.is_null()) return AppendUntrusted(runtime, "null", out);
  if (value.is_container()) return AppendJsonContainer(runtime, value, out);
  if (value.is(Kind::kString)) return AppendJsonString(runtime, value.text().view(), out);
  if (value.is(Kind::kFloat)) return AppendUntrusted(runtime, JsonNumber(value.as_float()), out);
  if (value.is(Kind::kBool)) return AppendUntrusted(runtime, IsTrue(value) ? "true" : "false", out);
  return AppendUntrusted(runtime, fmt::to_string(value.as_int()), out);
}

}  // namespace kvasir::go
