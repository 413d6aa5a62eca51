#include "door/key_file.h"

#include <algorithm>
#include <cctype>
#include <map>
#include <optional>
#include <span>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "io/charset.h"
#include "io/log.h"
#include "io/secret_text.h"
#include "io/text_file.h"
#include "io/text_lines.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

constexpr size_t kMinUnquotedCharacters = 16;

// Why no client could send this key; null if one can.
const char* WhyUnsendable(std::string_view key) {
  if (key.empty()) return "is empty";
  if (std::any_of(key.begin(), key.end(), [](unsigned char c) { return std::iscntrl(c) != 0; })) {
    return "has a tab, a line end or another control character";
  }
  return key.front() == ' ' || key.back() == ' ' ? "begins or ends with a blank" : nullptr;
}

// RFC 6750, 2.1.
bool IsBearerToken(std::string_view word) {
  const std::string_view unpadded = word.substr(0, word.find_last_not_of('=') + 1);
  return !unpadded.empty() && std::ranges::all_of(unpadded, [](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
           std::string_view("-._~+/").find(c) != std::string_view::npos;
  });
}

std::string_view WithoutQuotes(std::string_view word) {
  return IsInQuotes(word) ? word.substr(1, word.size() - 2) : word;
}

// The rule for a key and for an id, which keeps titles and placeholders from becoming keys. `what`
// names the word in an error.
Status CheckKeyWord(std::string_view what, std::string_view word) {
  if (IsInQuotes(word)) {
    const char* const problem = WhyUnsendable(WithoutQuotes(word));
    return problem == nullptr ? OkStatus() : InvalidArgument("{} {}", what, problem);
  }
  const bool has_digit = word.find_first_of("0123456789") != word.npos;
  if (IsBearerToken(word) && word.size() >= kMinUnquotedCharacters && has_digit) return OkStatus();
  return InvalidArgument(
      "{} needs at least {} characters and a digit, and may have only A-Z a-z 0-9 - . _ ~ + / and "
      "a final =. For any other key, put it in quotes; put # before a title or a note",
      what, kMinUnquotedCharacters);
}

// Other languages' comment signs that consist of the characters of a key. A line that was withdrawn
// with one would give its rights to a key that its holder can guess.
Status CheckNoCommentSign(std::string_view first_word) {
  for (const std::string_view sign : {"//", "--", "..", "~~"}) {
    if (!first_word.starts_with(sign)) continue;
    return InvalidArgument(
        "the key begins with {}, which starts no comment here; put # before a line to withdraw it. "
        "If that is a part of the key, put it in quotes",
        sign);
  }
  return OkStatus();
}

// The words of a trimmed line, up to its comment. The full-width space and comment sign count too.
// Quotes around a key or an id keep its blanks.
std::vector<std::string_view> WordsOfKeyLine(std::string_view line) {
  std::vector<std::string_view> words;
  while (!line.empty() && !line.starts_with('#') && !line.starts_with("＃")) {
    const size_t value = line.starts_with("id=") ? line.find('=') + 1 : 0;
    const bool has_quote = line.find_first_of("\"'") == value;
    const size_t quoted_bytes = has_quote ? line.find(line[value], value + 1) + 1 : 0;
    const size_t end = std::min(
        {line.find_first_of(" \t", quoted_bytes), line.find("\u3000", quoted_bytes), line.size()});
    words.push_back(WithoutBlanks(line.substr(0, end)));
    line = WithoutBlanks(line.substr(end));
  }
  return words;
}

// A setting's name includes its equals sign.
std::string_view KeySettingNameOf(std::string_view word) {
  return word == "disabled" ? word : word.substr(0, word.find('=') + 1);
}

// Whether the line has had this setting already; nullopt if `name` is none.
std::optional<bool> HasKeySetting(std::string_view name, const KeyEntry& entry) {
  if (name == "name=") return !entry.name.empty();
  if (name == "cache=") return !entry.key_group.empty();
  if (name == "role=") return entry.role != KeyRole::kClient;
  if (name == "id=") return !entry.id.empty();
  if (name == "disabled") return entry.is_disabled;
  if (name == "min-priority=") return entry.min_priority.has_value();
  if (name == "max-requests=") return entry.limits.max_requests != 0;
  if (name == "tokens-per-minute=") return entry.limits.tokens_per_minute != 0;
  if (name == "computed-tokens-per-minute=") return entry.limits.computed_tokens_per_minute != 0;
  return std::nullopt;
}

// cache=off is meant to prevent sharing, but all such keys would form a group.
bool IsLikeSwitch(std::string_view value) {
  const auto words = {"on",    "off",  "yes",  "no",       "true",
                      "false", "none", "null", "disabled", "private"};
  return std::ranges::count(words, LowerCase(value)) > 0;
}

// REQUIRES: HasKeySetting knows `name`.
Status SetKeySetting(std::string_view name, std::string_view value, KeyEntry* entry) {
  if (name == "id=") {
    entry->id = WithoutQuotes(value);
    return CheckKeyWord("the key in id=", value);
  }
  if (name == "disabled") {
    entry->is_disabled = true;
    return OkStatus();
  }
  if (name == "role=") {
    entry->role = value == "admin" ? KeyRole::kAdmin : KeyRole::kRouter;
    if (value == "router" || value == "admin") return OkStatus();
    return InvalidArgument("role= must be router or admin; for a client, leave it out");
  }
  if (name == "name=") {
    entry->name = value;
    if (IsKeyName(value)) return OkStatus();
    return InvalidArgument("name= needs 1 to 64 letters (A to Z, a to z), digits or . _ - @");
  }
  if (name == "cache=") {
    entry->key_group = value;
    if (IsKeyName(value) && !IsLikeSwitch(value)) return OkStatus();
    return InvalidArgument(
        "cache= needs the name of a group, with 1 to 64 letters (A to Z, a to z), digits or "
        ". _ - @, without quotes, and other than a word such as on or off; for a key that shares "
        "nothing, leave it out");
  }
  if (name == "min-priority=") {
    entry->min_priority = ParseNumber<int32_t>(value);
    if (entry->min_priority.has_value()) return OkStatus();
    return InvalidArgument("{} needs a 32-bit integer, such as 0; for no limit, leave it out",
                           name);
  }
  KeyLimits& limits = entry->limits;
  uint64_t& limit = name == "max-requests="        ? limits.max_requests
                    : name == "tokens-per-minute=" ? limits.tokens_per_minute
                                                   : limits.computed_tokens_per_minute;
  limit = ParseNumber<uint64_t>(value).value_or(0);
  if (limit > 0) return OkStatus();
  return InvalidArgument("{} needs a whole number above 0; for no limit, leave it out", name);
}

Status ReadKeyWords(const std::vector<std::string_view>& words, KeyEntry* entry) {
  entry->key = WithoutQuotes(words.front());
  for (const std::string_view word : words) KV_RETURN_IF_ERROR(CheckUtf8(word));
  KV_RETURN_IF_ERROR(CheckNoCommentSign(words.front()));
  KV_RETURN_IF_ERROR(CheckKeyWord("the key", words.front()));
  for (size_t i = 1; i < words.size(); ++i) {
    const std::string_view word = words[i];
    const std::string_view name = KeySettingNameOf(word);
    const std::optional<bool> is_repeated = HasKeySetting(name, *entry);
    if (!is_repeated.has_value()) {
      return InvalidArgument(
          "word {} is not a setting; only name=, cache=, role=, id=, min-priority=, max-requests=, "
          "tokens-per-minute=, computed-tokens-per-minute= and disabled may follow a key, in ASCII "
          "and without a blank around =. Put # before a note; if the key has blanks, put it in "
          "quotes",
          i + 1);
    }
    if (*is_repeated) return InvalidArgument("the line has {} twice", name);
    KV_RETURN_IF_ERROR(SetKeySetting(name, word.substr(name.size()), entry));
  }
  return OkStatus();
}

bool SaysDisabled(std::span<const std::string_view> words) {
  return std::ranges::any_of(
      words, [](std::string_view word) { return EqualsIgnoreCase(word, "disabled"); });
}

// Whether the line has `disabled`, but a setting in place of its key. A tool that appends to a line
// of a file from Windows writes such a line, because it appends behind the carriage return.
// REQUIRES: there is a word.
bool IsDetachedDisabled(const std::vector<std::string_view>& words) {
  const std::string first = LowerCase(words.front());
  return HasKeySetting(KeySettingNameOf(first), {}).has_value() && SaysDisabled(words);
}

// REQUIRES: there is a word.
KeyLine ReadKeyLine(size_t number, const std::vector<std::string_view>& words) {
  KeyLine line = {.number = number};
  line.status = ReadKeyWords(words, &line.entry);
  // A mistake in the line must not keep its key alive.
  line.entry.is_disabled = SaysDisabled(std::span(words).subspan(1));
  return line;
}

std::vector<KeyLine> ReadKeyLines(std::string_view text) {
  std::vector<KeyLine> lines;
  size_t number = 0;
  bool follows_key = false;  // The last line that is not empty is `lines.back()`, and no comment.
  for (const std::string_view line : TrimmedLines(text)) {
    ++number;
    if (line.empty()) continue;
    const std::vector<std::string_view> words = WordsOfKeyLine(line);
    if (words.empty()) {
      follows_key = false;
    } else if (follows_key && IsDetachedDisabled(words)) {
      lines.back().entry.is_disabled = true;
      lines.back().status.Update(InvalidArgument(
          "a line end or a carriage return stands between the key and `disabled`; remove it"));
    } else {
      lines.push_back(ReadKeyLine(number, words));
      follows_key = true;
    }
  }
  return lines;
}

bool HaveEqualLimits(const KeyEntry& a, const KeyEntry& b) {
  return a.limits == b.limits && a.min_priority == b.min_priority;
}

// Why two lines with the same key contradict each other; null if they do not.
const char* ConflictOfOneKey(const KeyEntry& a, const KeyEntry& b) {
  if (a.key_group != b.key_group || a.identity() != b.identity() || a.is_disabled != b.is_disabled)
    return "have one key, but not the same cache=, id= or disabled; keep one of the two";
  if (a.name != b.name || a.role != b.role)
    return "have one key, but not the same name= and role=; give each person a key of their own";
  if (a.is_disabled || HaveEqualLimits(a, b)) return nullptr;
  return "have one key, but not the same limits; keep one of the two";
}

// The same for two usable lines of one account.
const char* ConflictOfOneAccount(const KeyEntry& a, const KeyEntry& b) {
  if (a.name != b.name || a.key_group != b.key_group || a.role != b.role)
    return "are one account through id=, so give both the same name=, cache= and role=";
  if (HaveEqualLimits(a, b)) return nullptr;
  return "are one account through id=, so give both the same limits, or mark one as disabled";
}

Status ConflictError(const std::string& name, const KeyLine& a, const KeyLine& b,
                     const char* conflict) {
  const auto [first, second] = std::minmax(a.number, b.number);
  const std::string other = first == 0 ? "--api-key" : fmt::format("line {}", first);
  return InvalidArgument("{}:{}: this line and {} {}", name, second, other, conflict);
}

StatusOr<std::vector<KeyEntry>> JoinKeyLines(const std::vector<std::string>& given,
                                             const std::string& name,
                                             const std::vector<KeyLine>& of_file) {
  if (of_file.empty()) return InvalidArgument("{}: contains no key", name);
  std::vector<KeyLine> lines;
  lines.reserve(given.size() + of_file.size());
  for (const std::string& key : given) lines.push_back({.entry = {key}});
  lines.insert(lines.end(), of_file.begin(), of_file.end());

  std::map<std::string_view, const KeyLine*> last_of_key;
  for (const KeyLine& line : lines) {
    if (!line.status.ok()) return WithPrefix(line.status, fmt::format("{}:{}", name, line.number));
    const KeyLine* const earlier = std::exchange(last_of_key[line.entry.key], &line);
    if (earlier == nullptr || earlier->number == 0) continue;
    if (const char* conflict = ConflictOfOneKey(earlier->entry, line.entry))
      return ConflictError(name, *earlier, line, conflict);
  }

  std::vector<KeyEntry> keys;
  std::map<std::string_view, const KeyLine*> first_of_account;
  for (const KeyLine& listed : lines) {
    const KeyLine& line = *last_of_key[listed.entry.key];
    keys.push_back(line.entry);
    const auto of_id = last_of_key.find(line.entry.id);
    if (of_id != last_of_key.end() && of_id->second->entry.identity() != line.entry.id) {
      return ConflictError(name, line, *of_id->second,
                           "have an id= that names a key with an id= of its own; give both keys "
                           "the oldest id");
    }
    if (line.entry.is_disabled) continue;
    const KeyLine& first = *first_of_account.emplace(line.entry.identity(), &line).first->second;
    if (const char* conflict = ConflictOfOneAccount(first.entry, line.entry))
      return ConflictError(name, first, line, conflict);
  }
  return keys;
}

Status CheckGivenKey(std::string_view key) {
  if (const char* problem = WhyUnsendable(key)) return InvalidArgument("--api-key {}", problem);
  const bool is_option = key.starts_with("--") &&
                         key.find_first_not_of("-abcdefghijklmnopqrstuvwxyz") >= key.find('=');
  if (is_option) return InvalidArgument("--api-key has an option in place of a key");
  if (key.find_first_of(",;") != key.npos) {
    LogLine(
        "warning: the value of --api-key is one key, with its comma or semicolon; for several "
        "keys, repeat the option or give --api-key-file");
  }
  return OkStatus();
}

}  // namespace

KeyFile ParseKeyFile(const std::vector<std::string>& given, const std::string& name,
                     std::string bytes) {
  const StatusOr<std::string> text = DecodeCommentedText(std::move(bytes));
  if (!text.ok()) return {{}, WithPrefix(text.status(), name)};
  KeyFile file;
  file.lines = ReadKeyLines(*text);
  file.keys = JoinKeyLines(given, name, file.lines);
  return file;
}

StatusOr<std::vector<KeyEntry>> ReadKeys(const std::vector<std::string>& given,
                                         const std::string& file) {
  std::vector<KeyEntry> keys;
  for (const std::string& key : given) {
    KV_RETURN_IF_ERROR(CheckGivenKey(key));
    keys.push_back({key});
  }
  if (file.empty()) return keys;
  KV_ASSIGN_OR_RETURN(std::string bytes, ReadBinary(file, kMaxTextBytes));
  return ParseKeyFile(given, InputName(file), std::move(bytes)).keys;
}

}  // namespace kvasir
