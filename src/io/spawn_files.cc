#include "io/spawn_files.h"

#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>

namespace kvasir {

bool CloseInChildFrom(int first, posix_spawn_file_actions_t* files) {
#if __GLIBC_PREREQ(2, 34)
  return ::posix_spawn_file_actions_addclosefrom_np(files, first) == 0;
#else
  // Other threads may open more until the process starts. They get the lowest free numbers.
  constexpr long kOpenedMeanwhile = 1024;
  long highest = first;
  std::error_code error;
  for (std::filesystem::directory_iterator each("/proc/self/fd", error), end; each != end;
       each.increment(error)) {
    highest = std::max(highest, std::strtol(each->path().filename().c_str(), nullptr, 10));
  }
  const long limit = std::min(highest + kOpenedMeanwhile, ::sysconf(_SC_OPEN_MAX));
  for (int descriptor = first; descriptor < limit; ++descriptor) {
    if (::posix_spawn_file_actions_addclose(files, descriptor) != 0) return false;
  }
  return true;
#endif
}

}  // namespace kvasir
