// Settings: option values from a configuration file or from the environment.
//
// The file has lines of `key = value` under optional [command] headings. '#' and ';' start
// comments. A value is "quoted" (with the escapes \n \t \\ \"), 'literal', bare, or a [list, of,
// values]. docs/CLI.md describes the file for users.
#ifndef KVASIR_APP_CLI_SETTINGS_H_
#define KVASIR_APP_CLI_SETTINGS_H_

#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

struct Setting {
  std::string section;  // The command that it applies to ("bench model"); empty: all commands.
  std::string name;     // Long option name without dashes: "top-p". '_' counts as '-'.
  std::vector<std::string> values;
  std::string source;  // For messages: "/etc/k.ini:12", "KVASIR_TOP_P".
  std::string model =
      {};  // The NAME of [model NAME] or [prompt NAME], as written, but without quotes.
};

// 0 if [model `name`] is not for the model that was given as `typed`; more for a more exact name.
// It may be another path to the same file, and may lack leading folders, the type and ".gguf".
size_t FitOfSection(const std::string& name, const std::string& typed);

// The heading of a section [prompt NAME] counts as a setting without a name.
bool IsOfPrompt(const Setting& setting);

// Reads settings from `text`, the content of the file `path`. kInvalidArgument names path and line.
StatusOr<std::vector<Setting>> ParseSettings(std::string_view text, const std::string& path);

// Reads the file `path`. kNotFound: it cannot be read. kInvalidArgument: as above, or it is a
// directory, a pipe or a device other than /dev/null.
StatusOr<std::vector<Setting>> ReadSettingsFile(const std::string& path);

// $XDG_CONFIG_HOME/kvasir/config.ini or ~/.config/kvasir/config.ini; empty if HOME is not set.
std::string DefaultSettingsPath();

// "top-p" -> "KVASIR_TOP_P".
std::string EnvironmentName(std::string_view option);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SETTINGS_H_
