#include "io/private_folder.h"

#include <fmt/ranges.h>
#include <openssl/sha.h>
#include <sys/stat.h>

#include <array>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <span>
#include <system_error>
#include <utility>
#include <vector>

#include "base/status.h"
#include "io/home_path.h"
#include "io/mount_points.h"
#include "io/save_file.h"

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

bool HasLeftDisk(const FolderDisk& disk, const MissingFolders& missing) {
  const bool is_on_other_device = !missing.paths.empty() && missing.device != disk.device;
  return is_on_other_device || !AreMounted(disk.mount_points);
}

// Machines that share a home have their own mounts, so the name covers the machine too.
// Empty if there is no state folder.
std::string RecordOfMounts(const std::string& folder) {
  const std::string state = StateFolder();
  if (state.empty()) return "";
  std::string machine;
  std::ifstream("/etc/machine-id") >> machine;
  std::error_code ignored;
  const std::string name =
      machine + (std::filesystem::absolute(folder, ignored) / "").lexically_normal().string();
  std::array<unsigned char, SHA256_DIGEST_LENGTH> digest = {};
  ::SHA256(reinterpret_cast<const unsigned char*>(name.data()), name.size(), digest.data());
  return fmt::format("{}/mounts/{:02x}", state, fmt::join(std::span(digest).first(8), ""));
}

std::vector<std::string> RecordedMounts(const std::string& folder) {
  std::vector<std::string> mount_points;
  std::ifstream record(RecordOfMounts(folder));
  for (std::string line; record >> line;) mount_points.push_back(line);
  return mount_points;
}

}  // namespace

FolderDisk FolderDisk::Of(const std::string& path) {
  if (path.empty()) return {};
  // This comes first, because it lets an automounter mount the disk.
  const uint64_t device = FindMissingFolders(path).device;
  std::vector<std::string> recorded = RecordedMounts(path);
  return {path, device, AreMounted(recorded) ? MountPointsAbove(path) : std::move(recorded)};
}

FolderDisk FolderDisk::AtStart(const std::string& path) {
  FolderDisk disk = Of(path);
  const std::string record = path.empty() ? "" : RecordOfMounts(path);
  if (record.empty() || disk.mount_points == RecordedMounts(path)) return disk;
  // A process without a writable state folder still notices an unmount while it runs.
  EnsurePrivateFolder(Of(std::filesystem::path(record).parent_path()));
  SaveFile(record, fmt::format("{}\n", fmt::join(disk.mount_points, "\n")), 0600).IgnoreError();
  return disk;
}

std::string FolderDisk::Advice() const {
  return fmt::format("{}: {}. If that disk is gone for good, delete {} and restart", path,
                     kUnmountedDisk, RecordOfMounts(path));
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
