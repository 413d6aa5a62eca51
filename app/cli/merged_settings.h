// Merges the configuration file and the environment into the command line.
//
// A value comes from the first of: the command line, KVASIR_<OPTION> in the environment, the
// configuration file, the default. Values from file and environment are judged by the same checks
// as flags, and a message about one names the line or variable it came from.
#ifndef KVASIR_APP_CLI_MERGED_SETTINGS_H_
#define KVASIR_APP_CLI_MERGED_SETTINGS_H_

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/command_tree.h"
#include "cli/settings.h"

namespace kvasir {

// The sections [model NAME] of the configuration file, which outrank all other settings of `serve`.
struct ModelSections {
  std::vector<Setting> settings;
  std::vector<Setting> of_prompts;  // Those of the sections [prompt NAME].
  // The values of the command line's repeatable options, to which a section adds its own.
  std::map<std::string, std::vector<std::string>> lists;

  // The configuration file's path, and every value in it, in the environment and on the command line.
  std::vector<std::string> values;

  // For each option that is set outside these sections: the command line, a variable or a file's line.
  std::map<std::string, std::string> other_sources;

  // Where this model's option ("max-queue") is set; nullopt if it has its default.
  std::optional<std::string> SourceOf(const std::string& option, const std::string& typed) const;
  // Sets the options of `serve` that the sections for this model have (see FitOfSection).
  Status Apply(const std::string& typed, Command& serve) const;
  // Each NAME, with the place of its first setting.
  std::map<std::string, std::string> Sources() const;
  // Logs the sections that are for none of `models`. REQUIRES: there is a model.
  void WarnOfUnused(const std::vector<std::string>& models) const;
};

// The arguments that stand for file and environment: each option from the strongest source.
// `command` is an index in the tree, and `args` is the whole command line.
StatusOr<Args> SettingsAsArguments(CommandTree& tree, size_t command, const Args& args,
                                   ModelSections* sections);

// A later option usually overrides an earlier one on purpose, but these look as if they added up.
void WarnOfRepeats(CommandTree& tree, CLI::App& app, const Args& args);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_MERGED_SETTINGS_H_
