#include "wire/body_fields.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json.h"
#include "base/status.h"

namespace kvasir {
namespace {

constexpr std::string_view kJsonBlanks = " \t\r\n";
constexpr std::string_view kByteOrderMark = "\xef\xbb\xbf";
constexpr size_t kMaxWantedNameBytes = 128;  // The longest wanted name, if all of it is escaped.

// Cuts the text of a JSON object into the texts of its names and values.
class MemberCutter {
 public:
  explicit MemberCutter(std::string_view text)
      : text_(text), at_(text.starts_with(kByteOrderMark) ? kByteOrderMark.size() : 0) {}

  size_t at() const { return at_; }

  // Skips blanks, and `wanted` if it follows them.
  bool Take(char wanted) {
    SkipBlanks();
    if (at_ == text_.size() || text_[at_] != wanted) return false;
    ++at_;
    return true;
  }

  // The text of the next name or value, without blanks around it.
  std::string_view TakeValue() {
    SkipBlanks();
    const size_t begin = at_;
    for (size_t depth = 0; at_ < text_.size(); ++at_) {
      const char c = text_[at_];
      const bool closes = c == '}' || c == ']';
      const bool separates = c == ',' || c == ':' || kJsonBlanks.find(c) != std::string_view::npos;
      if (depth == 0 && (closes || separates)) break;
      if (c == '{' || c == '[') ++depth;
      if (closes) --depth;
      if (c == '"') GoToEndOfString();
    }
    return text_.substr(begin, at_ - begin);
  }

 private:
  void SkipBlanks() { at_ = std::min(text_.find_first_not_of(kJsonBlanks, at_), text_.size()); }

  // Stops at the closing quote, or at the last byte if there is none.
  void GoToEndOfString() {
    size_t end = at_ + 1;
    while (end < text_.size() && text_[end] != '"') end += text_[end] == '\\' ? 2u : 1u;
    at_ = std::min(end, text_.size() - 1);
  }

  std::string_view text_;
  size_t at_;
};

}  // namespace

std::optional<std::string> Unquoted(std::string_view value) {
  if (value.size() < 2 || value.front() != '"' || value.back() != '"') return std::nullopt;
  if (value.find('\\') == std::string_view::npos) {
    return std::string(value.substr(1, value.size() - 2));
  }
  const Json json = ReadJson(value);
  // Engines may accept half a surrogate pair, which our parser does not.
  return json.is_string() ? json.get<std::string>() : std::string(value);
}

std::optional<BodyFields> ReadBodyFields(std::string_view body) {
  MemberCutter cutter(body);
  if (!cutter.Take('{')) return std::nullopt;
  BodyFields fields;
  fields.salt_at = cutter.at();
  if (cutter.Take('}')) return fields;
  fields.has_members = true;
  do {
    const std::string_view quoted_name = cutter.TakeValue();
    if (!cutter.Take(':')) return std::nullopt;
    const std::string_view value = cutter.TakeValue();
    if (value.empty()) return std::nullopt;
    if (quoted_name.size() > kMaxWantedNameBytes) continue;
    const std::optional<std::string> name = Unquoted(quoted_name);
    if (name == "model") {
      fields.model = Unquoted(value).value_or("");
    } else if (name == "previous_response_id") {
      fields.previous_response_id = Unquoted(value).value_or("");
    } else if (name == "cache_salt") {
      fields.cache_salt = Unquoted(value == "null" ? "\"\"" : value);
      fields.salt_at = cutter.at() - value.size();
      fields.salt_bytes = value.size();
    }
  } while (cutter.Take(','));
  if (!cutter.Take('}')) return std::nullopt;
  return fields;
}

std::string_view MemberText(std::string_view object, std::string_view name) {
  MemberCutter cutter(object);
  for (bool more = cutter.Take('{'); more; more = cutter.Take(',')) {
    const bool is_wanted = Unquoted(cutter.TakeValue()) == name;
    if (!cutter.Take(':')) break;
    const std::string_view value = cutter.TakeValue();
    if (is_wanted) return value;
  }
  return {};
}

std::string UnquotedMember(std::string_view object, std::string_view name) {
  return Unquoted(MemberText(object, name)).value_or("");
}

void ForEachMember(
    std::string_view json,
    const std::function<void(std::string_view name, std::string_view value)>& visit) {
  MemberCutter cutter(json);
  const bool is_array = cutter.Take('[');
  do {
    if (!cutter.Take('{')) return;
    if (cutter.Take('}')) continue;
    do {
      const std::string_view name = cutter.TakeValue();
      if (!cutter.Take(':')) return;
      visit(name, cutter.TakeValue());
    } while (cutter.Take(','));
    if (!cutter.Take('}')) return;
  } while (is_array && cutter.Take(','));
}

std::string LastItemReference(std::string_view body) {
  std::string id;
  MemberCutter cutter(MemberText(body, "input"));
  for (bool more = cutter.Take('['); more; more = cutter.Take(',')) {
    const std::string_view item = cutter.TakeValue();
    const std::string type = UnquotedMember(item, "type");
    if (type == "item_reference" || (type.empty() && MemberText(item, "role").empty()))
      id = Unquoted(MemberText(item, "id")).value_or(id);
  }
  return id;
}

std::string WithMark(std::string_view body, const BodyFields& fields, std::string_view mark) {
  const bool is_new = fields.salt_bytes == 0;
  const std::string inserted = fmt::format("{}\"{}\"{}", is_new ? "\"cache_salt\":" : "", mark,
                                           is_new && fields.has_members ? "," : "");
  std::string marked;
  marked.reserve(body.size() + inserted.size());
  marked.append(body.substr(0, fields.salt_at)).append(inserted);
  marked.append(body.substr(fields.salt_at + fields.salt_bytes));
  return marked;
}

}  // namespace kvasir
