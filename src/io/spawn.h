// Starts all of Kvasir's child processes. A child gets none of this process's files and sockets unless
// they are named. Thread: any.
#ifndef KVASIR_IO_SPAWN_H_
#define KVASIR_IO_SPAWN_H_

#include <sys/types.h>

#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// In SpawnOptions::files, these stand for /dev/null, and for this process's own standard stream.
inline constexpr int kNullFile = -2;
inline constexpr int kSameFile = -3;

struct SpawnOptions {
  std::string program;                 // Without a slash, it is looked for in this process's PATH.
  std::vector<std::string> arguments;  // The first one labels the process, as in `ps`.
  std::vector<std::string> variables;  // Its whole environment, as NAME=VALUE.
  std::vector<int> files;              // These descriptors become its 0, 1, 2 and so on.
  bool has_own_group = false;          // Then Ctrl-C does not reach it.
  bool keeps_signals = false;          // It blocks and ignores the signals that this thread does.
};

// This process's environment.
std::vector<std::string> OwnVariables();

// The caller must wait for the process. kNotFound: there is no such program. Errors give only the cause.
StatusOr<pid_t> Spawn(SpawnOptions options);

}  // namespace kvasir

#endif  // KVASIR_IO_SPAWN_H_
