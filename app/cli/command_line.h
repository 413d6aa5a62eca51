// CommandLine: from argv, the environment and the configuration file to one command, ready to run.
//
// A value comes from the first of: the command line, KVASIR_<OPTION> in the environment, the
// configuration file, the default. Values from file and environment are judged by the same checks
// as flags, and a message about one names the line or variable it came from.
#ifndef KVASIR_APP_CLI_COMMAND_LINE_H_
#define KVASIR_APP_CLI_COMMAND_LINE_H_

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/command.h"
#include "cli/settings.h"

namespace kvasir {

struct ParsedCommandLine {
  std::unique_ptr<Command> command;  // nullptr if `text` holds the help or the version.
  std::string text;
};

// `args` without the program's name. kInvalidArgument or kNotFound: bad usage, one line.
StatusOr<ParsedCommandLine> ParseCommandLine(const std::vector<std::string>& args);

// The sections [model NAME] of the configuration file, which outrank all other settings of `serve`.
struct ModelSections {
  std::vector<Setting> settings;
  // The values of the command line's repeatable options, to which a section adds its own.
  std::map<std::string, std::vector<std::string>> lists;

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

struct OptionHelp {
  std::vector<std::string>
      names;          // With their dashes; none for an argument that is only positional.
  std::string value;  // What help calls the value; empty for a flag.
  std::string default_value;
  std::string description;
  bool is_common = false;  // Every command has it.
};

struct CommandHelp {
  std::string name;       // "bench model"
  std::string arguments;  // Each positional after a blank: " MODEL [TEXT]".
  std::string description;
  std::vector<OptionHelp> options;
};

// What `--help` says of each command.
std::vector<CommandHelp> DescribeCommands();

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_COMMAND_LINE_H_
