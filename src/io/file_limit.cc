#include "io/file_limit.h"

#include <sys/resource.h>

#include <algorithm>

#include "io/log.h"

namespace kvasir {
namespace {

constexpr size_t kOtherFilePairs = 100;
constexpr size_t kOtherFilesOfServer = 50;  // Its stores, its log and the model.

}  // namespace

RelayRoom RaiseFileLimit() {
  rlimit files = {};
  (void)::getrlimit(RLIMIT_NOFILE, &files);
  files.rlim_cur = files.rlim_max;
  (void)::setrlimit(RLIMIT_NOFILE, &files);  // Always allowed.
  const size_t pairs = std::min<size_t>(files.rlim_cur, 2'000'000) / 2;
  return {files.rlim_cur, pairs - std::min(pairs / 2, kOtherFilePairs)};
}

size_t FilesToRelay(size_t connection_count) { return 2 * (connection_count + kOtherFilePairs); }

void RaiseFileLimitToServe(size_t connection_count) {
  const size_t file_count = RaiseFileLimit().file_count;
  const size_t needed_count = connection_count + kOtherFilesOfServer;
  if (file_count >= needed_count) return;
  LogLine(fmt::format(
      "warning: this process may open {} files, too few for --max-connections {}, so connections "
      "may hang and stores may fail under load; raise `ulimit -n` to {}, or lower that option",
      file_count, connection_count, needed_count));
}

}  // namespace kvasir
