#include "io/private_folder.h"

#include <sys/stat.h>

#include <cerrno>
#include <filesystem>
#include <vector>

namespace kvasir {
namespace {

struct MissingFolders {
  std::vector<std::filesystem::path> paths;  // The outermost one first.
  uint64_t device = 0;                       // The device of their nearest existing parent.
  int error = 0;                             // Why that folder is unknown.
};

MissingFolders FindMissingFolders(std::filesystem::path path) {
  MissingFolders missing;
  struct stat status = {};
  while (::stat(path.c_str(), &status) != 0) {
    if (errno != ENOENT || path.empty() || path == ".") return {.paths = {}, .error = errno};
    missing.paths.insert(missing.paths.begin(), path);
    path = path.has_parent_path() ? path.parent_path() : ".";
  }
  missing.device = status.st_dev;
  return missing;
}

}  // namespace

uint64_t DeviceOfFolder(const std::string& path) { return FindMissingFolders(path).device; }

int EnsurePrivateFolder(const std::string& path, uint64_t device) {
  const MissingFolders missing = FindMissingFolders(path);
  if (missing.paths.empty()) return missing.error;
  if (missing.device != device) return ENODEV;
  for (const std::filesystem::path& folder : missing.paths) {
    // Another thread or process may create them at the same time.
    if (::mkdir(folder.c_str(), 0700) != 0 && errno != EEXIST) return errno;
  }
  return 0;
}

}  // namespace kvasir
