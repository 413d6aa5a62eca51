#include "text/go_template/literals.h"

#include <algorithm>
#include <cmath>
#include <optional>
#include <string>
#include <utility>

#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir::go {
namespace {

std::optional<Value> NumberOf(std::string_view given) {
  std::string text = LowerCase(given);
  std::erase(text, '_');
  const bool is_negative = text.starts_with('-');
  if (is_negative || text.starts_with('+')) text.erase(0, 1);
  if (text.find_first_of("+-") == 0) return std::nullopt;
  if (!text.starts_with("0x") && text.find_first_of(".e") != std::string::npos) {
    const std::optional<double> number = ParseNumber<double>(text);
    if (!number.has_value() || !std::isfinite(*number)) return std::nullopt;
    return Value::Float(is_negative ? -*number : *number);
  }
  int base = text.starts_with('0') ? 8 : 10;
  for (const auto& [prefix, its_base] : {std::pair("0x", 16), {"0o", 8}, {"0b", 2}}) {
    if (!text.starts_with(prefix)) continue;
    base = its_base;
    text.erase(0, 2);
    break;
  }
  const std::optional<int64_t> number = ParseNumber<int64_t>(is_negative ? '-' + text : text, base);
  if (!number.has_value()) return std::nullopt;
  return Value::Int(*number);
}

StatusOr<Value> TakeNumber(std::string_view* text) {
  const std::string_view word = text->substr(0, text->find_first_of(" \t\r\n|()}"));
  text->remove_prefix(word.size());
  if (std::optional<Value> number = NumberOf(word)) return *std::move(number);
  return InvalidArgument("the number '{}' is not supported", RepairUtf8(word.substr(0, 32)));
}

// Reads what follows a backslash. Returns whether it is valid.
bool TakeEscape(std::string_view* text, std::string* out) {
  constexpr std::string_view kLetters = "abfnrtv\\'\"", kBytes = "\a\b\f\n\r\t\v\\'\"";
  if (text->empty()) return false;
  const char letter = text->front();
  if (const size_t at = kLetters.find(letter); at != std::string_view::npos) {
    *out += kBytes[at];
    text->remove_prefix(1);
    return true;
  }
  const size_t count = letter == 'x' ? 2 : letter == 'u' ? 4 : letter == 'U' ? 8 : 3;
  const bool is_octal = count == 3;
  if (!is_octal) text->remove_prefix(1);
  const auto code = ParseNumber<uint32_t>(text->substr(0, count), is_octal ? 8 : 16);
  if (text->size() < count || !code.has_value()) return false;
  text->remove_prefix(count);
  if (count <= 3) {
    *out += static_cast<char>(*code);
    return *code <= 0xff;
  }
  if (*code > 0x10ffff || (*code >= 0xd800 && *code <= 0xdfff)) return false;
  AppendUtf8(*code, out);
  return true;
}

}  // namespace

bool BeginsLiteral(std::string_view text) {
  if (text.substr(0, 1).find_first_of("\"'`+-") == 0) return true;
  if (text.starts_with('.')) text.remove_prefix(1);
  return !text.empty() && text[0] >= '0' && text[0] <= '9';
}

StatusOr<Value> TakeLiteral(std::string_view* text) {
  const char quote = text->front();
  const bool is_raw = quote == '`';
  if (!is_raw && quote != '"' && quote != '\'') return TakeNumber(text);
  text->remove_prefix(1);
  std::string bytes;
  while (!text->starts_with(quote)) {
    if (text->empty() || (!is_raw && text->front() == '\n')) {
      return InvalidArgument("a constant lacks its closing {}", quote);
    }
    const char c = text->front();
    text->remove_prefix(1);
    if (c == '\\' && !is_raw) {
      if (!TakeEscape(text, &bytes)) return InvalidArgument("a constant has an invalid escape");
    } else if (c != '\r' || !is_raw) {
      bytes += c;
    }
  }
  text->remove_prefix(1);
  if (quote != '\'') return Value::String(TracedText(std::move(bytes), /*trusted=*/true));
  if (bytes.size() == 1) return Value::Int(static_cast<uint8_t>(bytes[0]));
  if (bytes.empty() || DecodeUtf8(bytes, 0).length != bytes.size()) {
    return InvalidArgument("single quotes must hold one character");
  }
  return Value::Int(DecodeUtf8(bytes, 0).code_point);
}

}  // namespace kvasir::go
