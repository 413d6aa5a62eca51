#include "io/file_limit.h"

#include <sys/resource.h>

#include <algorithm>

namespace kvasir {
namespace {

constexpr size_t kOtherFilePairs = 100;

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

}  // namespace kvasir
