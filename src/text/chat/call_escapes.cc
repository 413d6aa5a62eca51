#include "text/chat/call_escapes.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "base/strings.h"
#include "text/chat/call_json.h"
#include "text/grammar/regex.h"
#include "text/marker.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

bool IsAnyOf(char c, std::string_view bytes) { return bytes.find(c) != std::string_view::npos; }

// Whether the backslash at `at` follows a drive. In `if x:\n`, it does not.
bool FollowsDrive(std::string_view text, size_t at) {
  if (at < 2 || text[at - 1] != ':' || (at > 2 && IsWordByte(text[at - 3]))) return false;
  const int letter = text[at - 2] | ' ';
  const bool ends_line =
      text.substr(at).starts_with("\\n") && (at + 2 == text.size() || !IsWordByte(text[at + 2]));
  return letter >= 'a' && letter <= 'z' && (at == 2 || !ends_line);
}

// Whether the backslash at `at` stands between two names, as in src\data.
bool SeparatesNames(std::string_view text, size_t at) {
  constexpr size_t kMinNameBytes = 3;
  const auto in_name = [](char c) { return IsWordByte(c) || IsAnyOf(c, ".%"); };
  const std::string_view name = text.substr(at + 1, kMinNameBytes);
  return at > 0 && in_name(text[at - 1]) && (at < 2 || text[at - 2] != '\\') &&
         name.size() == kMinNameBytes && IsWordByte(name.front()) &&
         std::ranges::all_of(name, in_name);
}

// Frequent ones that begin like a line break or a tab.
bool IsTexCommand(std::string_view text) {
  constexpr std::string_view kCommands[] = {"theta", "times", "text{", "textbf",
                                            "right", "nabla", "neq"};
  return std::ranges::any_of(kCommands,
                             [&](std::string_view name) { return text.starts_with(name); });
}

// TakeEscape where JSON has no say. Python's rarer escapes stay: \1 and \v mostly mean a group and a path.
size_t TakePythonEscape(std::string_view text, std::string* json) {
  constexpr std::pair<std::string_view, std::string_view> kOwn[] = {
      {"\\/", R"(\\/)"}, {"\\033", "\\u001b"}, {"\\\n", ""}};
  for (const auto& [written, meant] : kOwn) {
    if (!text.starts_with(written)) continue;
    *json += meant;
    return written.size();
  }
  return TakeEscape(text, json);
}

}  // namespace

size_t JsonEscapeBytes(std::string_view text) {
  if (text.size() < 2) return 0;
  if (text[1] != 'u') return IsAnyOf(text[1], "\"\\/bfnrt") ? 2 : 0;
  const std::string_view digits = text.substr(2, 4);
  return digits.size() == 4 && ParseNumber<uint16_t>(digits, 16).has_value() ? 6 : 0;
}

size_t TakeEscape(std::string_view text, std::string* json) {
  if (const size_t size = JsonEscapeBytes(text); size > 0) {
    *json += text.substr(0, size);
    return size;
  }
  const char letter = text.size() < 2 ? '\0' : text[1];
  size_t size = 2;
  std::optional<uint32_t> code_point;
  if (letter == '\'') code_point = '\'';
  if (letter == 'x' || letter == 'U')
    code_point = ReadHexCharacter(text, letter == 'x' ? 2 : 8, &size);
  std::string character;
  AppendUtf8(code_point.value_or('\\'), &character);
  AppendJsonCharacters(character, json);
  return code_point.has_value() ? size : 1;
}

bool HasDoubtfulEscapes(std::string_view written) {
  bool has_unknown = false, has_rare = false, is_path = false;
  bool changes_path = written.starts_with(R"(\\)");  // A server's name would lose a backslash.
  const bool is_plain = std::ranges::all_of(written, [](char c) {
    return IsWordByte(c) || static_cast<unsigned char>(c) >= 0x80 || IsAnyOf(c, "\\/.-~%$ ");
  });
  std::string unused;
  for (size_t at = written.find('\\'); at < written.size() - 1; at = written.find('\\', at + 2)) {
    const char letter = written[at + 1];
    const bool is_unknown = JsonEscapeBytes(written.substr(at)) == 0;
    has_unknown |= is_unknown;
    has_rare |= IsAnyOf(letter, "bf") || IsTexCommand(written.substr(at + 1));
    is_path |=
        FollowsDrive(written, at) || (is_unknown && letter != 'x' && SeparatesNames(written, at));
    is_path |= is_plain && is_unknown && (at == 0 || written[at - 1] != ' ');
    changes_path |= IsAnyOf(letter, "nrtxuU") && TakeEscape(written.substr(at), &unused) > 1;
  }
  return has_unknown && (has_rare || (is_path && changes_path));
}

bool IsPythonString(std::string_view written) {
  size_t at = 0;
  while (at < written.size() && !IsAnyOf(written[at], "'\n")) at += written[at] == '\\' ? 2 : 1;
  return at == written.size() &&
         (written.find("\\'") != written.npos || !HasDoubtfulEscapes(written));
}

void AppendEscaped(std::string_view written, std::string* json) {
  while (!written.empty()) {
    const size_t plain = std::min(written.size(), written.find('\\'));
    AppendJsonCharacters(written.substr(0, plain), json);
    written.remove_prefix(plain > 0 ? plain : TakePythonEscape(written, json));
  }
}

}  // namespace kvasir
