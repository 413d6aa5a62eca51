// CommandLine: from argv, the environment and the configuration file to one command, ready to run.
#ifndef KVASIR_APP_CLI_COMMAND_LINE_H_
#define KVASIR_APP_CLI_COMMAND_LINE_H_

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
