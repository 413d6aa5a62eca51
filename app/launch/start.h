// Starts an agent with its settings, or writes the shell commands that would.
#ifndef KVASIR_APP_LAUNCH_START_H_
#define KVASIR_APP_LAUNCH_START_H_

#include <string>

#include "base/status.h"
#include "launch/agents.h"

namespace kvasir {

// The agent's program in a folder of PATH. kNotFound says how to install it.
StatusOr<std::string> FindProgram(const Agent& agent);

// Replaces this process by the program, which so gets the terminal and all signals. Returns only on
// failure. The file of settings is private. It stays, because background jobs read it later.
// REQUIRES: no other thread runs.
Status BecomeProgram(const std::string& path, const AgentSettings& settings);

std::string AsShellScript(const std::string& program, const AgentSettings& settings);

}  // namespace kvasir

#endif  // KVASIR_APP_LAUNCH_START_H_
