// The coding agents that `kvasir launch` knows, and the settings that connect each to a server.
//
// An agent is a row of data. Its settings outrank the user's own for the provider, the model and
// their limits, and switch off the features that would send text to the agent's maker. They leave all
// others in force, and never grant a permission. Thread: any.
#ifndef KVASIR_APP_LAUNCH_AGENTS_H_
#define KVASIR_APP_LAUNCH_AGENTS_H_

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "launch/endpoint.h"

namespace kvasir {

struct AgentSettings {
  std::vector<std::pair<std::string, std::string>> variables;
  std::vector<std::string> arguments;  // They never have the key: all users can read arguments.
  std::string file_option;             // If not empty, it names a file that has `file_text`.
  std::string file_text;
};

struct Agent {
  std::string program;
  std::string install_command;
  uint64_t min_context_tokens = 0;  // With fewer, little room is left beside its own prompt.
  // <NAME> stands for a value of SettingsFor, and <NAME:json> for that value as a JSON string.
  AgentSettings pattern;
  std::vector<std::string> hosted_models = {};  // It tells these from ours only by their names.
};

std::vector<Agent> KnownAgents();

AgentSettings SettingsFor(const Agent& agent, const Endpoint& endpoint, const OfferedModel& model);

}  // namespace kvasir

#endif  // KVASIR_APP_LAUNCH_AGENTS_H_
