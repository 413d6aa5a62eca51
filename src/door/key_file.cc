#include "door/key_file.h"

#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <charconv>
#include <map>
#include <optional>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "io/charset.h"
#include "io/log.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

bool IsNameForKeys(std::string_view text) {
  std::string name = BareName(text);
  if (name.ends_with('s')) name.pop_back();
  for (const std::string_view owner : {"kvasir", "openai", "api", "access", "secret"}) {
    if (name.starts_with(owner) && name != owner) name.erase(0, owner.size());
  }
  return name == "key" || name == "token" || name == "secret" || name == "password";
}

// Why no client could send this key, or why it is probably something else; null: it is fine.
const char* KeyProblem(std::string_view key) {
  if (key.empty()) return "is empty";
  if (std::any_of(key.begin(), key.end(), [](unsigned char c) { return std::iscntrl(c) != 0; })) {
    return "has a tab, a line end or another control character";
  }
  if (key.front() == ' ' || key.back() == ' ') return "begins or ends with a blank";
  const bool is_option = key.starts_with("--") &&
                         key.find_first_not_of("-abcdefghijklmnopqrstuvwxyz") >= key.find('=');
  return is_option ? "has an option in place of a key" : nullptr;
}

// A value that a script or a spreadsheet writes where the key is missing.
bool IsPlaceholder(std::string_view line) {
  constexpr std::string_view kOfVariables = "$%{}()_ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
  const bool is_variable = (line.starts_with('$') || line.starts_with('%')) &&
                           line.find_first_not_of(kOfVariables) == line.npos;
  const std::string word = BareName(line);
  return is_variable || line.starts_with("${") || line.starts_with("sep=") || word == "null" ||
         word == "none" || word == "undefined" || word == "nan" || word == "na";
}

// "Name", "Column1" or "Schlüssel": a capital, small letters, and perhaps a number.
bool IsCapitalizedWord(std::string_view line) {
  const std::string_view word = line.substr(0, line.find_last_not_of("0123456789") + 1);
  return word.size() > 1 && std::isupper(static_cast<unsigned char>(word.front())) != 0 &&
         std::all_of(word.begin() + 1, word.end(),
                     [](unsigned char c) { return std::islower(c) != 0 || c >= 0x80; });
}

// "API-Schlüssel", "API-nycklar" or "Clés-API".
bool IsWordWithApi(std::string_view line) {
  const bool begins =
      line.starts_with("API-") || line.starts_with("API_") || line.starts_with("Api-");
  if (!begins && !line.ends_with("-API") && !line.ends_with("_API")) return false;
  const std::string_view word = line.substr(begins ? 4 : 0, line.size() - 4);
  return word.size() > 1 && std::ranges::all_of(word.substr(1), [](unsigned char c) {
           return std::islower(c) != 0 || c >= 0x80;
         });
}

// Titles, comments in other styles and the like must not become keys, because anyone can guess them.
const char* KeyLineProblem(std::string_view line, bool may_be_title, bool is_heading) {
  const size_t blank = std::min(line.find_first_of(" \t"), line.find("\xC2\xA0"));
  if (line.find('=', blank) != line.npos) {
    return "has a setting that is unknown, or has a blank in or after it; only name=, cache=, "
           "role=, min-priority=, max-requests=, tokens-per-minute= and "
           "computed-tokens-per-minute= may follow a key, and # goes before a note";
  }
  if (blank != line.npos) {
    return "has several words; write one key in each line, with settings such as name=bob after "
           "it, and # before a title or a note";
  }
  if (line.front() == ';' || (line.starts_with("//") && line.size() < 24)) {
    return "looks like a comment; begin comments with #";
  }
  if (line.starts_with("\xE2\x80")) return "begins with a typographic character; remove it";
  if (BareName(line).empty() || line.front() == '[' || line.front() == '{') {
    return "does not look like a key; write one key in each line, and # before other lines";
  }
  if (const size_t end = line.find_first_of("=:"); end != line.npos) {
    if (IsNameForKeys(line.substr(0, end))) return "names a variable; write only the key";
  }
  if (IsPlaceholder(line)) return "has a variable or a placeholder instead of a key";
  constexpr const char* kTitle = "looks like a title; remove it, or put # before it";
  if (may_be_title && (is_heading || line.back() == ':')) return kTitle;
  for (size_t begin = 0; may_be_title && begin < line.size();) {
    const std::string_view cell = line.substr(begin, line.find_first_of(",;", begin) - begin);
    if (IsNameForKeys(cell)) return kTitle;
    begin += cell.size() + 1;
  }
  return KeyProblem(line);
}

bool IsQuoted(std::string_view line) {
  return line.size() >= 2 && (line.front() == '"' || line.front() == '\'') &&
         line.find(line.front(), 1) == line.size() - 1;
}

// Gives full-width spaces and comment signs their ASCII forms. A quoted key keeps its bytes.
std::string WithAsciiSyntax(std::string_view line) {
  const bool has_quote = line.starts_with('"') || line.starts_with('\'');
  const size_t kept = has_quote ? line.find(line.front(), 1) + 1 : 0;
  std::string plain(line.substr(0, kept));
  constexpr std::string_view kWideSpace = "\u3000", kWideHash = "＃";
  for (line.remove_prefix(kept); !line.empty();) {
    const bool begins_word = plain.empty() || plain.back() == ' ' || plain.back() == '\t';
    if (line.starts_with(kWideHash) && begins_word) return plain + '#';
    const bool is_space = line.starts_with(kWideSpace);
    plain += is_space ? ' ' : line.front();
    line.remove_prefix(is_space ? kWideSpace.size() : 1);
  }
  return plain;
}

// Whether it has characters beyond Latin-1. KeyLineProblem cannot tell titles in those scripts, and
// few clients can send such a key. Curly quotes around a key remain an error.
bool IsInOtherScript(std::string_view line) {
  if (line.starts_with("\xE2\x80")) return false;
  if (!ConvertToUtf8(std::string(line), "UTF-8").ok()) return !LooksWestern(line);
  return std::ranges::any_of(line, [](unsigned char c) { return c > 0xC3; });
}

// cache=off is meant to prevent sharing, but all such keys would form a group.
bool IsLikeSwitch(std::string_view value) {
  const auto words = {"on",    "off",  "yes",  "no",       "true",
                      "false", "none", "null", "disabled", "private"};
  return std::ranges::count(words, LowerCase(value)) > 0;
}

// Whether the line has had this setting already; nullopt if `name` is none.
std::optional<bool> HasKeySetting(std::string_view name, const KeyEntry& entry) {
  if (name == "name=") return !entry.name.empty();
  if (name == "cache=") return !entry.group.empty();
  if (name == "role=") return entry.is_router;
  if (name == "min-priority=") return entry.min_priority.has_value();
  if (name == "max-requests=") return entry.limits.max_requests != 0;
  if (name == "tokens-per-minute=") return entry.limits.tokens_per_minute != 0;
  if (name == "computed-tokens-per-minute=") return entry.limits.computed_tokens_per_minute != 0;
  return std::nullopt;
}

// REQUIRES: HasKeySetting knows `name`.
Status SetKeySetting(std::string_view name, std::string_view value, KeyEntry* entry) {
  const auto read = [value](auto& number) {
    const auto [end, error] = std::from_chars(value.begin(), value.end(), number);
    return error == std::errc() && end == value.end();
  };
  if (name == "role=") {
    entry->is_router = true;
    if (value == "router") return OkStatus();
    return InvalidArgument("role= must be router; for a client, leave it out");
  }
  if (name == "name=") {
    entry->name = value;
    if (IsKeyName(value)) return OkStatus();
    return InvalidArgument("name= needs 1 to 64 letters (A to Z, a to z), digits or . _ - @");
  }
  if (name == "cache=") {
    entry->group = value;
    if (IsKeyName(value) && !IsLikeSwitch(value)) return OkStatus();
    return InvalidArgument(
        "cache= needs the name of a group, with 1 to 64 letters (A to Z, a to z), digits or "
        ". _ - @, without quotes, and other than a word such as on or off; for a key that shares "
        "nothing, leave it out");
  }
  if (name == "min-priority=") {
    if (read(entry->min_priority.emplace())) return OkStatus();
    return InvalidArgument("{} needs a 32-bit integer, such as 0; for no limit, leave it out",
                           name);
  }
  KeyLimits& limits = entry->limits;
  uint64_t& limit = name == "max-requests="        ? limits.max_requests
                    : name == "tokens-per-minute=" ? limits.tokens_per_minute
                                                   : limits.computed_tokens_per_minute;
  if (read(limit) && limit > 0) return OkStatus();
  return InvalidArgument("{} needs a whole number above 0; for no limit, leave it out", name);
}

// Moves the settings at the end of a line, such as "name=bob", into `entry`.
Status TakeKeySettings(std::string_view* line, KeyEntry* entry) {
  for (bool took = false; !IsQuoted(*line); took = true) {
    const size_t start = line->find_last_of(" \t") + 1;
    const std::string_view word = line->substr(start);
    const size_t wide = word.find("＝");
    if (wide != word.npos &&
        HasKeySetting(fmt::format("{}=", word.substr(0, wide)), *entry).has_value())
      return InvalidArgument("a setting has the full-width sign ＝; write =");
    const std::string_view name = word.substr(0, word.find('=') + 1);
    const std::optional<bool> is_repeated = HasKeySetting(name, *entry);
    // A single word is a key, whatever it looks like.
    if (!is_repeated.has_value() || (start == 0 && !took)) break;
    if (start == 0) return InvalidArgument("the line has settings, but no key before them");
    if (*is_repeated) return InvalidArgument("the line has {} twice", name);
    KV_RETURN_IF_ERROR(SetKeySetting(name, word.substr(name.size()), entry));
    *line = WithoutBlanks(line->substr(0, start));
  }
  return OkStatus();
}

// Messages name the line but never show it, because logs are less secret than keys.
Status ReadKeyFile(const std::string& path, std::vector<KeyEntry>* keys) {
  KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path));
  std::vector<std::string_view> lines = TrimmedLines(text);
  std::vector<std::string> plain_lines(lines.size());
  std::ranges::transform(lines, plain_lines.begin(), WithAsciiSyntax);
  std::ranges::transform(plain_lines, lines.begin(), WithoutComment);
  const auto count = std::count_if(lines.begin(), lines.end(), [](auto l) { return !l.empty(); });
  // A word above keys of another form is the heading of a column.
  const bool one_word = std::count_if(lines.begin(), lines.end(), IsCapitalizedWord) == 1;
  const bool one_with_api = std::ranges::count_if(lines, IsWordWithApi) == 1;
  const size_t keys_before = keys->size();
  std::map<std::string_view, std::string> group_by_key;
  for (size_t i = 0; i < lines.size(); ++i) {
    if (lines[i].empty()) continue;
    const bool is_first = keys->size() == keys_before;
    const bool is_heading = one_word && is_first && IsCapitalizedWord(lines[i]);
    const std::string where = fmt::format("{}:{}", InputName(path), i + 1);
    KeyEntry entry;
    KV_RETURN_IF_ERROR(WithPrefix(TakeKeySettings(&lines[i], &entry), where));
    const bool quoted = IsQuoted(lines[i]);
    if (!quoted && IsInOtherScript(lines[i])) {
      const std::string problem =
          where +
          ": the line has characters beyond Latin-1, so it is taken for a heading; put # before "
          "it, or if it is a key, put it in \"quotes\"";
      // Without the routers' keys, every key may act as a router.
      if (entry.is_router) return InvalidArgument("{}", problem);
      LogLine("warning: " + problem);
      continue;
    }
    const std::string_view key = quoted ? lines[i].substr(1, lines[i].size() - 2) : lines[i];
    const bool literal = quoted && !IsNameForKeys(key);
    if (const char* problem =
            literal || key.empty() ? KeyProblem(key) : KeyLineProblem(key, count > 1, is_heading)) {
      return InvalidArgument(
          "{}: the line {}{}", where, problem,
          KeyProblem(key) == nullptr ? " (if it is a key, put it in quotes)" : "");
    }
    if (!quoted && key.find_first_of(",;") != key.npos) {
      LogLine(where + ": the whole line is one key, with its comma or semicolon");
    }
    if (!quoted && (key.starts_with("«") || key.starts_with("»")))
      LogLine("warning: " + where + ": « and » are part of the key; only \" and ' are quotes");
    if (!quoted && HasKeySetting(key.substr(0, key.find('=') + 1), {}).has_value()) {
      LogLine("warning: " + where +
              ": the line looks like a setting, but counts as a key that anyone can guess; write "
              "the setting behind each key, or if it is a key, put it in quotes");
    }
    if (is_first && count > 1 && one_with_api && IsWordWithApi(lines[i])) {
      LogLine("warning: " + where +
              ": the line looks like a title, but counts as a key that anyone can guess; put # "
              "before it, or if it is a key, put it in quotes");
    }
    entry.key = key;
    // Otherwise the last line would decide in silence with whom the key shares its prompts.
    if (group_by_key.emplace(key, entry.group).first->second != entry.group) {
      return InvalidArgument(
          "{}: an earlier line has this key, but not the same cache=; keep one of the two", where);
    }
    keys->push_back(std::move(entry));
  }
  if (keys->size() == keys_before) return InvalidArgument("{}: contains no key", InputName(path));
  return OkStatus();
}

// A variable that was meant to give keys but gave none: it is empty or misspelt.
Status CheckNoKeyVariable() {
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    // The configuration file that was meant may have the keys.
    if (variable == "KVASIR_CONFIG=") {
      return InvalidArgument(
          "KVASIR_CONFIG is empty and no key is given, so anyone could use the server; name a "
          "file, or remove the variable");
    }
    const std::string letters = BareName(name);
    if (!letters.starts_with("kvasirapikey") && !letters.starts_with("kvasirkey")) continue;
    return InvalidArgument(
        "{} is {}, so anyone could use the server; set KVASIR_API_KEY or KVASIR_API_KEY_FILE, or "
        "remove the variable",
        name, variable.size() <= name.size() + 1 ? "empty" : "not a known variable");
  }
  return OkStatus();
}

}  // namespace

StatusOr<std::vector<KeyEntry>> ReadKeys(const std::vector<std::string>& keys,
                                         const std::string& file) {
  std::vector<KeyEntry> all;
  for (const std::string& key : keys) {
    if (const char* problem = KeyProblem(key)) return InvalidArgument("--api-key {}", problem);
    if (key.find_first_of(",;") != key.npos) {
      LogLine(
          "warning: the value of --api-key is one key, with its comma or semicolon; for several "
          "keys, repeat the option or give --api-key-file");
    }
    all.push_back({key});
  }
  if (!file.empty()) KV_RETURN_IF_ERROR(ReadKeyFile(file, &all));
  if (all.empty()) KV_RETURN_IF_ERROR(CheckNoKeyVariable());
  return all;
}

}  // namespace kvasir
