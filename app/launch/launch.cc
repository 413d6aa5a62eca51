// kvasir launch: starts an installed coding agent against a running server.
#include <cstdlib>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/json.h"
#include "cli/command.h"
#include "cli/output.h"
#include "launch/agents.h"
#include "launch/endpoint.h"
#include "launch/start.h"

namespace kvasir {
namespace {

std::string AgentNames() {
  std::string names;
  for (const Agent& agent : KnownAgents()) names += (names.empty() ? "" : ", ") + agent.program;
  return names;
}

StatusOr<Agent> AgentCalled(const std::string& name) {
  for (const Agent& agent : KnownAgents()) {
    if (agent.program == name) return agent;
  }
  return InvalidArgument("launch: unknown agent '{}'; choose one of {}", name, AgentNames());
}

// The value of the first of these variables that has one.
std::string FirstValueOf(const std::vector<const char*>& variables) {
  for (const char* variable : variables) {
    const char* value = std::getenv(variable);
    if (value != nullptr && *value != '\0') return value;
  }
  return "";
}

// Agents would send even their requests for this machine to the user's proxy.
void ExemptFromProxy(const std::string& host, AgentSettings* settings) {
  const std::string proxy = FirstValueOf(
      {"http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"});
  std::string hosts = FirstValueOf({"no_proxy", "NO_PROXY"});
  if (proxy.empty() || hosts == "*") return;
  hosts += (hosts.empty() ? "" : ",") + host;
  for (const char* name : {"no_proxy", "NO_PROXY"}) settings->variables.emplace_back(name, hosts);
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
    PrintError("{} uses {} at {}, with a context of {} tokens\n", agent.program,
               DumpJson(model.name), endpoint.url, model.context_tokens);
    if (model.context_tokens < agent.min_context_tokens) {
      PrintError("warning: {} needs about {} tokens; restart the server with a longer context\n",
                 agent.program, agent.min_context_tokens);
    }
    if (prints_ && !key_.empty()) endpoint.key = "YOUR_API_KEY";
    AgentSettings settings = SettingsFor(agent, endpoint, model);
    settings.arguments.insert(settings.arguments.end(), arguments_.begin(), arguments_.end());
    if (!endpoint.loopback_host.empty()) ExemptFromProxy(endpoint.loopback_host, &settings);
    if (!prints_) return BecomeProgram(program, settings);
    Write(stdout, AsShellScript(program, settings));
    return kExitOk;
  }

 private:
  std::string agent_;
  std::string url_ = "http://127.0.0.1:8080";
  std::string model_;
  std::string key_;
  bool prints_ = false;
  std::vector<std::string> arguments_;
};

}  // namespace

std::unique_ptr<Command> MakeLaunchCommand() { return std::make_unique<LaunchCommand>(); }

}  // namespace kvasir
