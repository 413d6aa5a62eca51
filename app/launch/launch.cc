// kvasir launch: starts an installed coding agent against a running server.
#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/control_characters.h"
#include "base/json.h"
#include "base/strings.h"
#include "cli/command.h"
#include "cli/output.h"
#include "launch/agents.h"
#include "launch/endpoint.h"
#include "launch/start.h"

namespace kvasir {
namespace {

std::string AgentNames() { return JoinTexts(KnownAgents(), ", ", &Agent::program); }

StatusOr<Agent> AgentCalled(const std::string& name) {
  for (const Agent& agent : KnownAgents()) {
    if (agent.program == name) return agent;
  }
  return InvalidArgument("launch: unknown agent '{}'; choose one of {}", name, AgentNames());
}

// The user's own settings replace those that keep the agent from its provider.
void WarnOfOwnSettings(const Agent& agent, const std::vector<std::string>& arguments) {
  for (const std::string& argument : arguments) {
    if (argument.substr(0, argument.find('=')) != "--settings") continue;
    PrintError(
        "warning: your --settings replace Kvasir's, so a provider in your configuration would get "
        "the text; add what `kvasir launch {} --print` shows to them\n",
        agent.program);
  }
}

class LaunchCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"launch"}; }
  std::string description() const override {
    return "Start a coding agent against a running server: " + AgentNames();
  }
  std::string surplus_usage() const override { return " [-- ARGS...]"; }
  bool passes_arguments_on() const override { return true; }

  void Register(Options& options) override {
    options.Add("AGENT", &agent_, "An installed agent; it gets all arguments after --")
        .Type("NAME")
        .Required();
    options.Add("--url", &url_, "Address of the server or router").Type("URL").ShowDefault();
    // The setting "model" of other commands is a file or a repository, not a name in requests.
    options.Add("--model", &model_, "Model to use (default: the only one, or the first loaded one)")
        .Type("NAME")
        .CommandLineOnly();
    options.Add("--api-key", &key_, "API key to send").Type("KEY");
    options.AddFlag("--print", &prints_, "Print the settings as shell commands; start no agent")
        .CommandLineOnly();
  }

  Status TakeSurplus(const std::vector<std::string>& words) override {
    arguments_ = words;
    return OkStatus();
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const Agent agent, AgentCalled(agent_));
    KV_ASSIGN_OR_RETURN(Endpoint endpoint, ParseEndpoint(url_, key_));
    KV_ASSIGN_OR_RETURN(const std::string program, prints_ ? agent.program : FindProgram(agent));
    KV_ASSIGN_OR_RETURN(const OfferedModel model, AwaitModel(endpoint, model_));
    if (std::ranges::count(agent.hosted_models, model.name) > 0) {
      return InvalidArgument(
          "{} may send text to its provider's model of the same name; restart the server with "
          "another served model name",
          agent.program);
    }
    PrintError("{} uses {} at {}, with a context of {} tokens\n", agent.program,
               WithEscapedControls(DumpJson(model.name)), endpoint.url, model.context_tokens);
    if (model.context_tokens < agent.min_context_tokens) {
      PrintError("warning: {} needs about {} tokens; restart the server with a longer context\n",
                 agent.program, agent.min_context_tokens);
    }
    WarnOfOwnSettings(agent, arguments_);
    if (prints_ && !key_.empty()) endpoint.key = "YOUR_API_KEY";
    AgentSettings settings = SettingsFor(agent, endpoint, model);
    settings.arguments.insert(settings.arguments.end(), arguments_.begin(), arguments_.end());
    if (!prints_) return BecomeProgram(program, settings);
    Write(stdout, AsShellScript(program, settings));
    return kExitOk;
  }

 private:
  std::string agent_;
  std::string url_ = kUsualServerUrl;
  std::string model_;
  std::string key_;
  bool prints_ = false;
  std::vector<std::string> arguments_;
};

}  // namespace

std::unique_ptr<Command> MakeLaunchCommand() { return std::make_unique<LaunchCommand>(); }

}  // namespace kvasir
