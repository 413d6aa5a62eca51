#include "door/key_file.h"

#include <algorithm>
#include <cctype>
#include <map>
#include <optional>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "io/charset.h"
#include "io/log.h"
#include "io/secret_text.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

// An unquoted key without a digit needs this many characters, which titles rarely have.
constexpr size_t kMinKeyCharacters = 20;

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
  const std::string word = BareName(line);
  const bool is_from_example = (line.starts_with('<') && line.ends_with('>')) ||
                               (word.find("your") != word.npos && word.find("key") != word.npos);
  return is_from_example || IsOnlyVariable(line) || line.starts_with("${") ||
         line.starts_with("sep=") || word == "null" || word == "none" || word == "undefined" ||
         word == "nan" || word == "na";
}

// "Column1" or "Schlüssel": a capital, small letters, and perhaps a number below 100.
bool IsCapitalizedWord(std::string_view line) {
  const std::string_view word = line.substr(0, line.find_last_not_of("0123456789") + 1);
  return word.size() > 1 && line.size() <= word.size() + 2 &&
         std::isupper(static_cast<unsigned char>(word.front())) != 0 &&
         std::all_of(word.begin() + 1, word.end(),
                     [](unsigned char c) { return std::islower(c) != 0 || c >= 0x80; });
}

bool IsShortWithoutDigit(std::string_view line) {
  const auto begins_character = [](unsigned char c) { return (c & 0xC0) != 0x80; };  // In UTF-8.
  return line.find_first_of("0123456789") == line.npos &&
         std::cmp_less(std::ranges::count_if(line, begins_character), kMinKeyCharacters);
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

// Also in a spelling that is not accepted behind a key, such as MAX_REQUESTS=4.
bool IsLikeKeySetting(std::string_view word) {
  std::string name = LowerCase(word.substr(0, word.find('=') + 1));
  std::ranges::replace(name, '_', '-');
  return HasKeySetting(name, {}).has_value();
}

// Titles, comments in other styles and the like must not become keys, because anyone can guess them.
const char* KeyLineProblem(std::string_view line, bool may_be_title) {
  const size_t blank = std::min(line.find_first_of(" \t"), line.find("\xC2\xA0"));
  if (line.find('=', blank) != line.npos) {
    return "has a setting that is unknown, or has a blank in or after it; only name=, cache=, "
           "role=, id=, min-priority=, max-requests=, tokens-per-minute=, "
           "computed-tokens-per-minute= and disabled may follow a key, and # goes before a note";
  }
  if (blank != line.npos) {
    return "has several words; write one key in each line, with settings such as name=bob after "
           "it, and # before a title or a note";
  }
  if (line.front() == ';' || (line.starts_with("//") && line.size() < 24)) {
    return "looks like a comment; begin comments with #";
  }
  if (line.starts_with("\xE2\x80") || line.starts_with("«") || line.starts_with("»"))
    return "begins with a typographic character; remove it";
  if (BareName(line).empty() || line.front() == '[' || line.front() == '{') {
    return "does not look like a key; write one key in each line, and # before other lines";
  }
  if (const size_t end = line.find_first_of("=:"); end != line.npos) {
    if (IsNameForKeys(line.substr(0, end))) return "names a variable; write only the key";
  }
  if (IsPlaceholder(line)) return "has a variable or a placeholder instead of a key";
  if (IsLikeKeySetting(line)) return "has a setting, but no key; write the setting behind each key";
  constexpr const char* kTitle = "looks like a title; remove it, or put # before it";
  if (IsCapitalizedWord(line) || (may_be_title && line.back() == ':')) return kTitle;
  for (size_t begin = 0; may_be_title && begin < line.size();) {
    const std::string_view cell = line.substr(begin, line.find_first_of(",;", begin) - begin);
    if (IsNameForKeys(cell)) return kTitle;
    begin += cell.size() + 1;
  }
  if (const char* problem = KeyProblem(line)) return problem;
  if (!IsShortWithoutDigit(line)) return nullptr;
  return "may be a title, because it has no digit and fewer than 20 characters; put # before a "
         "title";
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

// An id is as secret as a key, and so it follows the same rules.
Status SetKeyId(std::string_view value, KeyEntry* entry) {
  const bool quoted = IsInQuotes(value);
  entry->id = quoted ? value.substr(1, value.size() - 2) : value;
  if (!quoted && value.find_first_of("\"'") == 0)
    return InvalidArgument("id= has no closing quote");
  const char* const problem = quoted || value.empty()
                                  ? KeyProblem(entry->id)
                                  : KeyLineProblem(value, /*may_be_title=*/false);
  if (problem == nullptr) return OkStatus();
  return InvalidArgument("id= follows the rules for keys, and its value {}{}", problem,
                         quoted ? "" : " (if it was a key, put it in quotes)");
}

// REQUIRES: HasKeySetting knows `name`.
Status SetKeySetting(std::string_view name, std::string_view value, KeyEntry* entry) {
  if (name == "id=") return SetKeyId(value, entry);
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

// Where the line's last word begins. The blanks in a quoted id do not count.
size_t LastWordOf(std::string_view line) {
  const size_t id = line.rfind(fmt::format("id={}", line.back()));
  const bool ends_with_id = id != line.npos && IsInQuotes(line.substr(id + 3));
  return line.find_last_of(" \t", ends_with_id ? id : line.npos) + 1;
}

// Moves the settings at the end of a line, such as "name=bob", into `entry`.
Status TakeKeySettings(std::string_view* line, KeyEntry* entry) {
  for (bool took = false; !IsInQuotes(*line); took = true) {
    const size_t start = LastWordOf(*line);
    const std::string_view word = line->substr(start);
    const size_t wide = word.find("＝");
    if (wide != word.npos &&
        HasKeySetting(fmt::format("{}=", word.substr(0, wide)), *entry).has_value())
      return InvalidArgument("a setting has the full-width sign ＝; write =");
    const std::string_view name = word == "disabled" ? word : word.substr(0, word.find('=') + 1);
    const std::optional<bool> is_repeated = HasKeySetting(name, *entry);
    // KeyLineProblem judges a line with a single word.
    if (!is_repeated.has_value() || (start == 0 && !took)) break;
    if (start == 0) return InvalidArgument("the line has settings, but no key before them");
    if (*is_repeated) return InvalidArgument("the line has {} twice", name);
    KV_RETURN_IF_ERROR(SetKeySetting(name, word.substr(name.size()), entry));
    *line = WithoutBlanks(line->substr(0, start));
  }
  return OkStatus();
}

// Finds lines that contradict each other. Otherwise the last one would decide in silence.
class EarlierKeys {
 public:
  // A line may give settings to a key of the command line.
  explicit EarlierKeys(const std::vector<KeyEntry>& of_command_line) {
    for (const KeyEntry& entry : of_command_line) by_identity_.emplace(entry.key, entry);
  }

  Status Add(const KeyEntry& entry) {
    const KeyEntry& same_key = by_key_.emplace(entry.key, entry).first->second;
    if (same_key.key_group != entry.key_group || same_key.identity() != entry.identity() ||
        same_key.is_disabled != entry.is_disabled) {
      return InvalidArgument(
          "an earlier line has this key, but not the same cache=, id= or disabled; keep one of the "
          "two");
    }
    KeyEntry& same_id = by_identity_.emplace(entry.identity(), entry).first->second;
    const bool is_alike = same_id.name == entry.name && same_id.key_group == entry.key_group &&
                          same_id.role == entry.role;
    if (same_id.key != entry.key && !is_alike) {
      return InvalidArgument(
          "this key and an earlier one are one account through id=, so give both the same name=, "
          "cache= and role=");
    }
    if (same_id.key == entry.key) same_id = entry;
    if (!HasOtherId(entry.id) && !(HasOtherId(entry.key) && by_identity_.contains(entry.key)))
      return OkStatus();
    return InvalidArgument(
        "an id= names a key that has an id= itself; give both keys the oldest id");
  }

 private:
  bool HasOtherId(const std::string& key) const {
    const auto found = by_key_.find(key);
    return found != by_key_.end() && found->second.identity() != key;
  }

  std::map<std::string, KeyEntry> by_key_;
  std::map<std::string, KeyEntry> by_identity_;
};

// Messages name the line but never show it, because logs are less secret than keys.
Status ReadKeyFile(const std::string& path, std::vector<KeyEntry>* keys) {
  KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path));
  std::vector<std::string_view> lines = TrimmedLines(text);
  std::vector<std::string> plain_lines(lines.size());
  std::ranges::transform(lines, plain_lines.begin(), WithAsciiSyntax);
  std::ranges::transform(plain_lines, lines.begin(), WithoutComment);
  const auto count = std::count_if(lines.begin(), lines.end(), [](auto l) { return !l.empty(); });
  const size_t keys_before = keys->size();
  EarlierKeys earlier(*keys);
  for (size_t i = 0; i < lines.size(); ++i) {
    if (lines[i].empty()) continue;
    const std::string where = fmt::format("{}:{}", InputName(path), i + 1);
    KeyEntry entry;
    KV_RETURN_IF_ERROR(WithPrefix(TakeKeySettings(&lines[i], &entry), where));
    const bool quoted = IsInQuotes(lines[i]);
    if (!quoted && IsInOtherScript(lines[i])) {
      const std::string problem =
          where +
          ": the line has characters beyond Latin-1, so it is taken for a heading; put # before "
          "it, or if it is a key, put it in \"quotes\"";
      // Without the routers' keys, every key may act as a router.
      if (entry.role == KeyRole::kRouter) return InvalidArgument("{}", problem);
      LogLine("warning: " + problem);
      continue;
    }
    const std::string_view key = quoted ? lines[i].substr(1, lines[i].size() - 2) : lines[i];
    // A spreadsheet may quote its heading too.
    const bool literal = quoted && (count == 1 || !IsNameForKeys(key));
    if (const char* problem =
            literal || key.empty() ? KeyProblem(key) : KeyLineProblem(key, count > 1)) {
      return InvalidArgument(
          "{}: the line {}{}", where, problem,
          !quoted && KeyProblem(key) == nullptr ? " (if it is a key, put it in quotes)" : "");
    }
    if (!quoted && key.find_first_of(",;") != key.npos) {
      LogLine(where + ": the whole line is one key, with its comma or semicolon");
    }
    entry.key = key;
    KV_RETURN_IF_ERROR(WithPrefix(earlier.Add(entry), where));
    keys->push_back(std::move(entry));
  }
  if (keys->size() == keys_before) return InvalidArgument("{}: contains no key", InputName(path));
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
  return all;
}

}  // namespace kvasir
