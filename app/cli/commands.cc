#include <algorithm>
#include <initializer_list>

#include "cli/command.h"

namespace kvasir {

std::vector<std::unique_ptr<Command>> MakeCommands() {
  std::vector<std::unique_ptr<Command>> commands;
  commands.push_back(MakeRunCommand());
  commands.push_back(MakeChatCommand());
  commands.push_back(MakeServeCommand());
  commands.push_back(MakePullCommand());
  commands.push_back(MakeListCommand());
  commands.push_back(MakeRemoveCommand());
  commands.push_back(MakeLaunchCommand());
  commands.push_back(MakePsCommand());
  commands.push_back(MakeBatchCommand());
  commands.push_back(MakeImportCommand());
  commands.push_back(MakeRouteCommand());
  commands.push_back(MakeSimCommand());
  commands.push_back(MakeStoreCommand());
  commands.push_back(MakeStageCommand());
  commands.push_back(MakeGatewayCommand());
  commands.push_back(MakeClusterStatusCommand());
  commands.push_back(MakeClusterDrainCommand());
  commands.push_back(MakeTraceCommand());
  commands.push_back(MakeBenchModelCommand());
  commands.push_back(MakeBenchKernelsCommand());
  commands.push_back(MakeBenchServeCommand());
  commands.push_back(MakeBenchEvictCommand());
  commands.push_back(MakeBenchStrategiesCommand());
  commands.push_back(MakeBenchStoreCommand());
  commands.push_back(MakeBenchPlacementCommand());
  commands.push_back(MakeInspectCommand());
  commands.push_back(MakeLogitsCommand());
  commands.push_back(MakePerplexityCommand());
  commands.push_back(MakeQuantizeCommand());
  commands.push_back(MakeTemplateCommand());
  commands.push_back(MakeTokenizeCommand());
  commands.push_back(MakeDetokenizeCommand());
  commands.push_back(MakeGrammarCommand());
  commands.push_back(MakeCompletionCommand());
  commands.push_back(MakeManualCommand());
  return commands;
}

const char* HelpGroupOf(const std::string& name) {
  const auto is_among = [&name](std::initializer_list<const char*> names) {
    return std::ranges::find(names, name) != names.end();
  };
  if (is_among({"run", "chat", "serve", "ps", "batch", "pull", "list", "rm", "launch", "import"}))
    return "Subcommands";
  if (is_among({"route", "sim", "store", "stage", "gateway", "cluster", "trace"}))
    return "Subcommands for several machines";
  return "Subcommands for measuring and inspecting";
}

}  // namespace kvasir
