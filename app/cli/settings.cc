#include "cli/settings.h"

#include <algorithm>
#include <cctype>
#include <filesystem>

#include "base/strings.h"
#include "io/charset.h"
#include "io/home_path.h"
#include "io/log.h"
#include "io/mapped_parts.h"
#include "io/text_file.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

// Whether the value would be a quoted one, but for a control character, a soft hyphen, or one of the
// spaces and marks from U+2000 to U+207F.
bool HidesOpeningQuote(std::string_view value) {
  const size_t quote = value.find_first_of("\"'");
  if (quote == std::string_view::npos || value.back() != value[quote]) return false;
  const auto is_control = [](unsigned char c) { return std::iscntrl(c) != 0; };
  const auto is_odd = [&](unsigned char c) { return c >= 0x80 || is_control(c); };
  return std::ranges::all_of(value.substr(0, quote), is_odd) &&
         (is_control(value.front()) || value.starts_with("\u00AD") ||
          value.starts_with("\xE2\x80") || value.starts_with("\xE2\x81"));
}

// The character in an unquoted value that was probably meant as syntax; empty if there is none.
std::string_view LookalikeOfSyntax(std::string_view value, bool is_in_list) {
  for (const std::string_view opening :
       {"“", "”", "‘", "’", "„", "«", "「", "『", "＂", "＇", "［", "【"}) {
    if (value.starts_with(opening)) return opening;
  }
  for (const std::string_view comment : {"＃", "；"}) {
    const std::string_view before = value.substr(0, value.find(comment));
    if (WithoutBlanks(before).size() < before.size()) return comment;
  }
  // In a sentence, such commas are text.
  const auto is_ascii = [value](size_t at) {
    return at < value.size() && static_cast<unsigned char>(value[at]) < 0x80;
  };
  for (const std::string_view comma : {"，", "、"}) {
    const size_t at = value.find(comma);
    if (at == std::string_view::npos || value == comma) continue;
    if (is_in_list || is_ascii(at + comma.size())) return comma;
  }
  return {};
}

// Names a full-width sign of the line, which is easily taken for its ASCII form.
Status WithWideSignOf(std::string_view line, const Status& error) {
  for (const std::string_view sign : {"＝", "［", "］", "【", "】", "＃", "，", "、", "；", "”"}) {
    if (line.find(sign) == std::string_view::npos) continue;
    return InvalidArgument("{}; the line has {}, but only ASCII signs are syntax", MessageOf(error),
                           sign);
  }
  return error;
}

// Reads the text after '=': one value or a list of values.
class ValueReader {
 public:
  // `source` names the line in warnings.
  ValueReader(std::string_view rest, std::string_view source) : rest_(rest), source_(source) {}

  StatusOr<std::vector<std::string>> ReadAll() {
    std::vector<std::string> values;
    SkipBlank();
    if (Take('[')) {
      SkipBlank();
      while (!Take(']')) {
        KV_ASSIGN_OR_RETURN(std::string value, ReadOne(",]"));
        values.push_back(std::move(value));
        SkipBlank();
        if (Take(',')) {
          SkipBlank();
        } else if (rest_.empty() || rest_.front() != ']') {
          return InvalidArgument("a list needs ',' between values and ']' at its end");
        }
      }
    } else {
      KV_ASSIGN_OR_RETURN(std::string value, ReadOne(""));
      values.push_back(std::move(value));
    }
    SkipBlank();
    if (!rest_.empty() && rest_.front() != '#' && rest_.front() != ';') {
      return InvalidArgument("unexpected text after the value; check its quotes");
    }
    return values;
  }

 private:
  // The text ends without blanks, so only those at its start go.
  void SkipBlank() { rest_ = WithoutBlanks(rest_); }

  bool Take(char c) {
    if (rest_.empty() || rest_.front() != c) return false;
    rest_.remove_prefix(1);
    return true;
  }

  StatusOr<std::string> ReadOne(std::string_view enders) {
    if (Take('\'')) return ReadQuoted('\'', /*escapes=*/false);
    if (Take('"')) return ReadQuoted('"', /*escapes=*/true);
    size_t end = 0;
    while (end < rest_.size() && enders.find(rest_[end]) == std::string_view::npos) {
      // A comment begins after a blank: "a#b" is a value.
      const bool comment = rest_[end] == '#' || rest_[end] == ';';
      if (comment && (end == 0 || WithoutBlanks(rest_.substr(0, end)).size() < end)) break;
      ++end;
    }
    const std::string value(WithoutBlanks(rest_.substr(0, end)));
    rest_.remove_prefix(end);
    if (HidesOpeningQuote(value)) {
      return InvalidArgument("an invisible or unusual character stands before a quote; remove it");
    }
    if (value.empty()) return InvalidArgument("a value is missing; write \"\" for an empty one");
    if (const std::string_view sign = LookalikeOfSyntax(value, !enders.empty()); !sign.empty()) {
      LogLine(
          fmt::format("warning: {}: {} is part of the value, because only \" ' [ ] , # and ; are "
                      "syntax. If you mean that, put the value in \"quotes\"",
                      source_, sign));
    }
    return value;
  }

  StatusOr<std::string> ReadQuoted(char quote, bool escapes) {
    std::string value;
    while (!rest_.empty()) {
      char c = rest_.front();
      rest_.remove_prefix(1);
      if (c == quote) return value;
      if (escapes && c == '\\' && !rest_.empty()) {
        c = rest_.front();
        rest_.remove_prefix(1);
        constexpr std::string_view kNames = "ntr\\\"";
        constexpr std::string_view kMeanings = "\n\t\r\\\"";
        const size_t which = kNames.find(c);
        if (which == std::string_view::npos) return InvalidArgument("unknown escape \\{}", c);
        c = kMeanings[which];
      }
      value.push_back(c);
    }
    return InvalidArgument("a quoted value has no closing {}", quote);
  }

  std::string_view rest_;
  const std::string_view source_;
};

StatusOr<Setting> ParseLine(std::string_view line, std::string_view source) {
  const size_t equals = line.find('=');
  // Only the first word is shown, because the rest may be a secret.
  if (equals == std::string_view::npos || line.find(':') < equals) {
    return InvalidArgument(
        "the line that begins with '{}' is neither 'key = value' nor '[command]'",
        line.substr(0, std::min({line.find_first_of(" \t:"), line.find("＝"), line.find("：")})));
  }
  Setting setting;
  setting.name = LowerCase(WithoutBlanks(line.substr(0, equals)));
  std::replace(setting.name.begin(), setting.name.end(), '_', '-');
  if (setting.name.empty()) return InvalidArgument("a key is missing before '='");
  StatusOr<std::vector<std::string>> values =
      ValueReader(WithoutBlanks(line.substr(equals + 1)), source).ReadAll();
  if (!values.ok()) return WithPrefix(values.status(), setting.name);
  setting.values = *std::move(values);
  return setting;
}

std::string SectionCalled(std::string_view heading) {
  std::string section = LowerCase(WithoutBlanks(heading));
  std::replace(section.begin(), section.end(), '.', ' ');
  return section;
}

std::string NameInHeading(std::string_view heading) {
  const std::string section = SectionCalled(heading);
  if (!section.starts_with("model ") && !section.starts_with("prompt ")) return "";
  const std::string_view name = WithoutBlanks(WithoutBlanks(heading).substr(section.find(' ') + 1));
  const bool is_quoted = name.size() > 2 && name.front() == name.back() &&
                         (name.front() == '"' || name.front() == '\'');
  return std::string(is_quoted ? name.substr(1, name.size() - 2) : name);
}

std::string PlainModelName(std::string_view name) {
  for (const std::string_view start : {"https://", "huggingface.co/", "hf.co/", "hf://", "hf:"}) {
    if (name.starts_with(start)) name.remove_prefix(start.size());
  }
  if (name.ends_with('/')) name.remove_suffix(1);
  return std::string(name);
}

StatusOr<std::string> ParseHeading(std::string_view line) {
  const size_t close = line.find(']');
  if (close == std::string_view::npos) return InvalidArgument("'{}' has no closing ]", line);
  const std::string_view rest = WithoutBlanks(line.substr(close + 1));
  if (!rest.empty() && rest.front() != '#' && rest.front() != ';') {
    return InvalidArgument("unexpected '{}' after ]", rest);
  }
  return std::string(line.substr(1, close - 1));
}

// Why a line cannot be parsed. Bytes of another encoding come first, since they can be the cause.
Status ErrorOfLine(std::string_view line, const Status& error) {
  KV_RETURN_IF_ERROR(CheckUtf8(line));
  return WithWideSignOf(line, error);
}

// Only a comment may have any bytes. It ends the line, so the line's first fault is the setting's.
Status CheckEncoding(std::string_view line, const Setting& setting) {
  const auto is_text = [](const std::string& part) { return CheckUtf8(part).ok(); };
  if (is_text(setting.name) && std::ranges::all_of(setting.values, is_text)) return OkStatus();
  return CheckUtf8(line);
}

}  // namespace

bool IsOfPrompt(const Setting& setting) {
  return setting.section == "prompt" || setting.section.starts_with("prompt ");
}

size_t FitOfSection(const std::string& name, const std::string& typed) {
  if (name.empty() || typed.empty()) return 0;
  std::error_code error;
  const std::string path = ExpandHome(name).value_or(name);
  const std::string wanted = "/" + SectionCalled(PlainModelName(path));
  const std::string whole = PlainModelName(typed);
  const std::optional<PartName> part = ReadPartName(whole);
  for (const size_t end : {whole.size(), whole.rfind(':'), LowerCase(whole).rfind(".gguf"),
                           part ? part->stem.size() : whole.size()}) {
    const std::string form = whole.substr(0, end);
    if (("/" + SectionCalled(PlainModelName(form))).ends_with(wanted) ||
        std::filesystem::equivalent(path, form, error)) {
      return name.size();
    }
  }
  return 0;
}

StatusOr<std::vector<Setting>> ParseSettings(std::string_view text, const std::string& path) {
  std::vector<Setting> settings;
  std::string section, model;
  int line_number = 0;
  for (const std::string_view line : TrimmedLines(text)) {
    const std::string source = fmt::format("{}:{}", path, ++line_number);
    if (line.empty() || line.front() == '#' || line.front() == ';') continue;
    if (line.front() == '[') {
      StatusOr<std::string> heading = ParseHeading(line);
      if (!heading.ok()) return WithPrefix(ErrorOfLine(line, heading.status()), source);
      KV_RETURN_IF_ERROR(WithPrefix(CheckUtf8(*heading), source));
      section = SectionCalled(*heading);
      model = NameInHeading(*heading);
      if (const Setting begun = {section, "", {}, source, model}; IsOfPrompt(begun))
        settings.push_back(begun);
      continue;
    }
    StatusOr<Setting> setting = ParseLine(line, source);
    if (!setting.ok()) return WithPrefix(ErrorOfLine(line, setting.status()), source);
    KV_RETURN_IF_ERROR(WithPrefix(CheckEncoding(line, *setting), source));
    setting->section = section;
    setting->model = model;
    setting->source = source;
    for (const Setting& earlier : settings) {
      if (earlier.section == section && earlier.name == setting->name) {
        return InvalidArgument("{}: {} was already set at {}", source, setting->name,
                               earlier.source);
      }
    }
    settings.push_back(*std::move(setting));
  }
  return settings;
}

StatusOr<std::vector<Setting>> ReadSettingsFile(const std::string& path) {
  // Reading a pipe could wait forever, and a device might have no end.
  std::error_code ignored;
  const std::filesystem::file_status status = std::filesystem::status(path, ignored);
  if (std::filesystem::exists(status) && !std::filesystem::is_directory(status) &&
      !std::filesystem::is_regular_file(status) && path != "/dev/null") {
    return InvalidArgument("{}: the configuration file must be a regular file", path);
  }
  KV_ASSIGN_OR_RETURN(const std::string text, ReadCommentedText(path));
  return ParseSettings(text, path);
}

std::string DefaultSettingsPath() {
  const std::string folder = UserFolder("XDG_CONFIG_HOME", ".config");
  return folder.empty() ? folder : folder + "/kvasir/config.ini";
}

std::string EnvironmentName(std::string_view option) {
  return "KVASIR_" + UpperCase(ReplaceAll(option, "-", "_"));
}

}  // namespace kvasir
