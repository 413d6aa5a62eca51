// The limit of open files. A server needs one for each client, and a process that relays needs two.
#ifndef KVASIR_IO_FILE_LIMIT_H_
#define KVASIR_IO_FILE_LIMIT_H_

#include <cstddef>

namespace kvasir {

struct RelayRoom {
  size_t file_count = 0;
  size_t connection_count = 0;  // So many clients can be relayed at a time.
};

// Raises `ulimit -n` to its hard limit.
RelayRoom RaiseFileLimit();

size_t FilesToRelay(size_t connection_count);

// For a server that answers by itself: raises the limit, and warns if it is still too low.
void RaiseFileLimitToServe(size_t connection_count);

}  // namespace kvasir

#endif  // KVASIR_IO_FILE_LIMIT_H_
