// Keeps this process's files and sockets from a process that posix_spawn starts.
#ifndef KVASIR_IO_SPAWN_FILES_H_
#define KVASIR_IO_SPAWN_FILES_H_

#include <spawn.h>

namespace kvasir {

// The new process closes all descriptors from `first` on. Returns false if that cannot be arranged.
bool CloseInChildFrom(int first, posix_spawn_file_actions_t* files);

}  // namespace kvasir

#endif  // KVASIR_IO_SPAWN_FILES_H_
