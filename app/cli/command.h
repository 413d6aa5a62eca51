// Command: one subcommand of the program: which options it has and what it does.
//
// Its options are members that Register binds; Run reads them. An object is registered and run at
// most once. Exit codes (docs/CLI.md): 0 done, 1 system failure, 2 bad input or usage, 130 stopped
// by Ctrl-C.
#ifndef KVASIR_APP_CLI_COMMAND_H_
#define KVASIR_APP_CLI_COMMAND_H_

#include <memory>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/options.h"
#include "io/log.h"

namespace kvasir {

struct ModelSections;
struct ParentLink;

class Command {
 public:
  virtual ~Command() = default;

  // How it is called: {"run"}, {"bench", "model"}.
  virtual std::vector<std::string> path() const = 0;
  virtual std::string description() const = 0;
  virtual void Register(Options& options) = 0;
  // The options that help lists first, if the command has many. REQUIRES: Register adds them.
  virtual std::vector<std::string> usual_options() const { return {}; }
  // A paragraph for the end of the help, with an empty line behind it.
  virtual std::string examples() const { return ""; }
  // How the usage line shows the arguments of TakeSurplus, after a blank.
  virtual std::string surplus_usage() const { return ""; }
  // Whether the arguments after -- are another program's. TakeSurplus then gets them unread.
  virtual bool passes_arguments_on() const { return false; }

  // Gets the whole command line without the program's name, before TakeSurplus.
  virtual void NoteArguments(const std::vector<std::string>& /*arguments*/, const ModelSections&) {}
  // Gets the arguments that are left after its options and positionals, if there are any.
  virtual Status TakeSurplus(const std::vector<std::string>& words) {
    return InvalidArgument("unexpected argument '{}'", words.front());
  }

  // Prints the command's output and returns the exit code, or returns an error for the caller to
  // print on one line. kInvalidArgument, kNotFound and kUnimplemented become exit code 2, all other
  // errors exit code 1.
  virtual StatusOr<int> Run() = 0;
};

std::unique_ptr<Command> MakeRunCommand();
std::unique_ptr<Command> MakeChatCommand();
std::unique_ptr<Command> MakeServeCommand();
// Runs the server of one model for a parent, with the parent's options.
Status ServeForParent(ParentLink link);
std::unique_ptr<Command> MakeLaunchCommand();
std::unique_ptr<Command> MakePsCommand();
std::unique_ptr<Command> MakeBatchCommand();
std::unique_ptr<Command> MakeImportCommand();
std::unique_ptr<Command> MakeRouteCommand();
std::unique_ptr<Command> MakeSimCommand();
std::unique_ptr<Command> MakeStoreCommand();
std::unique_ptr<Command> MakeStageCommand();
std::unique_ptr<Command> MakeGatewayCommand();
std::unique_ptr<Command> MakeClusterStatusCommand();
std::unique_ptr<Command> MakeClusterDrainCommand();
std::unique_ptr<Command> MakeTraceCommand();
std::unique_ptr<Command> MakePullCommand();
std::unique_ptr<Command> MakeListCommand();
std::unique_ptr<Command> MakeRemoveCommand();
std::unique_ptr<Command> MakeBenchModelCommand();
std::unique_ptr<Command> MakeBenchKernelsCommand();
std::unique_ptr<Command> MakeBenchServeCommand();
std::unique_ptr<Command> MakeBenchEvictCommand();
std::unique_ptr<Command> MakeBenchStrategiesCommand();
std::unique_ptr<Command> MakeBenchStoreCommand();
std::unique_ptr<Command> MakeBenchPlacementCommand();
std::unique_ptr<Command> MakeInspectCommand();
std::unique_ptr<Command> MakeLogitsCommand();
std::unique_ptr<Command> MakePerplexityCommand();
std::unique_ptr<Command> MakeQuantizeCommand();
std::unique_ptr<Command> MakeTemplateCommand();
std::unique_ptr<Command> MakeTokenizeCommand();
std::unique_ptr<Command> MakeDetokenizeCommand();
std::unique_ptr<Command> MakeGrammarCommand();
std::unique_ptr<Command> MakeCompletionCommand();
std::unique_ptr<Command> MakeManualCommand();

// One of each, in the order in which help lists them.
std::vector<std::unique_ptr<Command>> MakeCommands();
// The heading of a command in the main help, by the first word of its path.
const char* HelpGroupOf(const std::string& name);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_COMMAND_H_
