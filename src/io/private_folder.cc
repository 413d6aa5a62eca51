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

bool IsMountPoint(const std::string& path) {
  struct stat folder = {}, parent = {};
  return ::stat(path.c_str(), &folder) == 0 && ::stat((path + "/..").c_str(), &parent) == 0 &&
         folder.st_dev != parent.st_dev;
}

bool HasLeftDisk(const FolderDisk& disk, const MissingFolders& missing) {
  if (missing.error != 0 || missing.device == disk.device) return false;
  return !missing.paths.empty() || (disk.is_mount_point && !IsMountPoint(disk.path));
}

}  // namespace

FolderDisk FolderDisk::Of(const std::string& path) {
  return {path, FindMissingFolders(path).device, !path.empty() && IsMountPoint(path)};
}

bool FolderDisk::IsUnmounted() const { return HasLeftDisk(*this, FindMissingFolders(path)); }

int EnsurePrivateFolder(const FolderDisk& disk) {
  const MissingFolders missing = FindMissingFolders(disk.path);
  if (HasLeftDisk(disk, missing)) return ENODEV;
  if (missing.paths.empty()) return missing.error;
  for (const std::filesystem::path& folder : missing.paths) {
    // Another thread or process may create them at the same time.
    if (::mkdir(folder.c_str(), 0700) != 0 && errno != EEXIST) return errno;
  }
  return 0;
}

}  // namespace kvasir
