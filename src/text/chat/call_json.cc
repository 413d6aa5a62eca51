#include "text/chat/call_json.h"

#include <fmt/core.h>

#include <algorithm>
#include <utility>

#include "text/chat/call_escapes.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

constexpr std::string_view kKeepsInvalid = "\\?";  // Inside and outside of strings.

struct JsonMember {
  std::string_view key;  // Without quotes; empty in arrays.
  std::string_view value;
};

// The end of the value that begins at `at`. REQUIRES: `json` is valid.
size_t EndOfValue(std::string_view json, size_t at) {
  if (json[at] != '"' && json[at] != '{' && json[at] != '[') {
    return std::min(json.size(), json.find_first_of(",}] \t\r\n", at));
  }
  int depth = 0;
  bool in_string = false;
  for (; at < json.size(); ++at) {
    const char c = json[at];
    if (in_string) {
      if (c == '\\') ++at;
      if (c == '"') in_string = false;
    } else {
      if (c == '"') in_string = true;
      if (c == '{' || c == '[') ++depth;
      if (c == '}' || c == ']') --depth;
    }
    if (depth == 0 && !in_string) return at + 1;
  }
  return at;
}

// The members of an object or array as they are written. REQUIRES: `json` is valid.
std::vector<JsonMember> MembersOf(std::string_view json) {
  constexpr std::string_view kBetween = " \t\r\n,:";
  std::vector<JsonMember> members;
  const bool is_object = json[0] == '{';
  size_t at = json.find_first_not_of(kBetween, 1);
  while (at < json.size() - 1) {
    JsonMember& member = members.emplace_back();
    if (is_object) {
      const size_t end = EndOfValue(json, at);
      member.key = json.substr(at + 1, end - at - 2);
      at = json.find_first_not_of(kBetween, end);
    }
    const size_t end = EndOfValue(json, at);
    member.value = json.substr(at, end - at);
    at = json.find_first_not_of(kBetween, end);
  }
  return members;
}

// Whether the description of a call may have a member with this key.
bool IsKeyOfCall(std::string_view key) {
  constexpr std::string_view kKeys[] = {"name",     "arguments", "parameters", "type",
                                        "function", "id",        "tool_name",  "tool_call_id"};
  return std::find(std::begin(kKeys), std::end(kKeys), key) != std::end(kKeys);
}

// REQUIRES: `json` is a valid object.
std::optional<ToolCall> ReadToolCall(std::string_view json, std::string_view arguments_key) {
  std::string name;
  std::string_view arguments;
  bool has_others = false;
  for (const auto& [key, value] : MembersOf(json)) {
    if (key == "function" && value[0] == '{') return ReadToolCall(value, arguments_key);
    if (value[0] == '"' && (key == "name" || key == "tool_name" || key == "function")) {
      name = jinja::ParseJson(value)->view();
    }
    if (key == arguments_key || key == "arguments" || key == "parameters") arguments = value;
    has_others = has_others || !IsKeyOfCall(key);
  }
  // A call without arguments would lose those that stand beside the name or under another key.
  if (arguments.empty() && has_others) return std::nullopt;
  std::optional<std::string> object = ReadToolArguments(arguments.empty() ? "{}" : arguments);
  if (!object.has_value()) return std::nullopt;
  return ToolCall{std::move(name), *std::move(object), !arguments.empty() && !has_others};
}

// `json` ends with its first key, without the closing quote.
bool BeginsLikeCall(std::string_view json) { return IsKeyOfCall(json.substr(json.find('"') + 1)); }

// Whether `json` ends with an object whose last member is the string "id".
bool EndsWithId(std::string_view json) {
  const size_t key = json.rfind("\"id\"");
  return key != std::string_view::npos && json.ends_with("\"}") &&
         std::ranges::count(json.substr(key), '"') == 4;
}

}  // namespace

bool CallJson::Read(const MarkedText& marked, size_t* at) {
  const std::string_view text = marked.bytes;
  constexpr std::string_view kOutsideOfStrings =
      " \t\r\n,:+-.0123456789abcdefghijklmnopqrstuvwxyzE";
  for (; *at < text.size(); ++*at) {
    const char c = text[*at];
    if (in_string_) {
      if (static_cast<unsigned char>(c) < 0x20 && !escaped_) {
        text_ += fmt::format("\\u{:04x}", c);
        continue;
      }
      if (const std::string_view rest = text.substr(*at); c == '\\' && !marked.exact) {
        // An answer that ends in the middle of an escape is cut off.
        const bool is_whole = JsonEscapeBytes(rest) > 0 || rest.size() >= kMaxEscapeBytes ||
                              rest.find('"') != std::string_view::npos;
        if (!is_whole) return false;
        *at += TakeEscape(rest, &text_) - 1;
        continue;
      }
      in_string_ = c != '"' || escaped_;
      escaped_ = c == '\\' && !escaped_;
      if (!in_string_ && !marked.exact &&
          HasDoubtfulEscapes(text.substr(string_begin_, *at - string_begin_))) {
        text_ += kKeepsInvalid;
      }
      if (!in_string_ && std::exchange(check_key_, false) && !BeginsLikeCall(text_)) break;
    } else if (c == '"') {
      in_string_ = true;
      string_begin_ = *at + 1;
    } else if (c == '{' || c == '[') {
      missing_ += c == '{' ? '}' : ']';
    } else if (c == '}' || c == ']') {
      if (missing_.rfind(c) == std::string::npos) break;
      // Mistral writes a call's id behind its arguments, so the missing bracket may belong before it.
      if (c == ']' && missing_ == "]}" && EndsWithId(text_)) text_ += kKeepsInvalid;
      for (; missing_.back() != c; missing_.pop_back()) text_ += missing_.back();
      missing_.pop_back();
    } else if (kOutsideOfStrings.find(c) == std::string_view::npos) {
      break;
    }
    text_ += c;
    if (missing_.empty()) {
      ++*at;
      return true;
    }
  }
  if (*at == text.size()) return false;
  text_.append(missing_.rbegin(), missing_.rend());
  return true;
}

void AppendJsonCharacters(std::string_view text, std::string* json) {
  constexpr std::string_view kSpecial = "\"\\\n\r\t", kLetters = "\"\\nrt";
  for (const char c : text) {
    if (const size_t i = kSpecial.find(c); i != std::string_view::npos) {
      json->append({'\\', kLetters[i]});
    } else if (static_cast<unsigned char>(c) < 0x20) {
      *json += fmt::format("\\u{:04x}", c);
    } else {
      *json += c;
    }
  }
}

std::optional<std::string> ReadToolArguments(std::string_view json) {
  const StatusOr<Value> parsed = jinja::ParseJson(json);
  if (!parsed.ok()) return std::nullopt;
  if (parsed->is(Kind::kDict)) return std::string(json);
  if (parsed->is(Kind::kNone)) return "{}";
  // Some models write the object as a string.
  if (!parsed->is(Kind::kString)) return std::nullopt;
  const StatusOr<Value> inner = jinja::ParseJson(parsed->view());
  if (!inner.ok() || !inner->is(Kind::kDict)) return std::nullopt;
  return std::string(parsed->view());
}

std::optional<std::vector<ToolCall>> ReadToolCalls(std::string_view json,
                                                   std::string_view arguments_key) {
  const StatusOr<Value> parsed = jinja::ParseJson(json);
  if (!parsed.ok()) return std::nullopt;
  std::vector<ToolCall> calls;
  const std::vector<JsonMember> whole = {{"", json}};
  for (const JsonMember& member : json[0] == '[' ? MembersOf(json) : whole) {
    std::optional<ToolCall> call;
    if (member.value[0] == '{') call = ReadToolCall(member.value, arguments_key);
    if (!call.has_value()) return std::nullopt;
    calls.push_back(*std::move(call));
  }
  if (calls.empty()) return std::nullopt;
  return calls;
}

}  // namespace kvasir
