// CommandLine: from argv, the environment and the configuration file to one command, ready to run.
//
// A value comes from the first of: the command line, KVASIR_<OPTION> in the environment, the
// configuration file, the default. Values from file and environment are judged by the same checks
// as flags, and a message about one names the line or variable it came from.
#ifndef KVASIR_APP_CLI_COMMAND_LINE_H_
#define KVASIR_APP_CLI_COMMAND_LINE_H_

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/command.h"

namespace kvasir {

struct ParsedCommandLine {
  std::unique_ptr<Command> command;  // nullptr if `text` holds the help or the version.
  std::string text;
};

// `args` without the program's name. kInvalidArgument or kNotFound: bad usage, one line.
StatusOr<ParsedCommandLine> ParseCommandLine(const std::vector<std::string>& args);
// Parses a command line of `serve` again, without a word in the log. The section [model NAME] of the
// configuration file then comes before all else. FitOfSection (settings.h) says which names count.
StatusOr<ParsedCommandLine> ParseForModel(const std::vector<std::string>& args,
                                          const std::string& typed);
// The text of the configuration file that this command line reads; empty if there is none.
StatusOr<std::string> SettingsText(const std::vector<std::string>& args);
// The NAME of each section [model NAME] in that file, with the place of its first setting.
std::map<std::string, std::string> ModelSections(const std::vector<std::string>& args);
// Logs the sections that are for none of `models`. REQUIRES: there is a model.
void WarnOfUnusedSections(const std::vector<std::string>& args,
                          const std::vector<std::string>& models);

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
