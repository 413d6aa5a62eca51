#include "io/private_folder.h"

#include <fmt/ranges.h>
#include <openssl/sha.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <array>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <map>
#include <span>
#include <system_error>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/disk_calls.h"
#include "io/home_path.h"
#include "io/log.h"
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
  const bool is_on_other_device = !missing.paths.empty() && missing.device != disk.device &&
                                  disk.device != FolderDisk::kUnknownDevice;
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

struct DiskProbes {
  Mutex mutex;
  std::map<std::string, DiskCalls> by_folder KV_GUARDED_BY(mutex);
};

// Those that have not come back in time. They are never destroyed, because that would wait for them.
DiskProbes& OpenProbes() {
  static auto* const probes = new DiskProbes;
  return *probes;
}

}  // namespace

bool IsKnownToHang(const std::string& folder) {
  DiskProbes& probes = OpenProbes();
  MutexLock lock(probes.mutex);
  const auto found = probes.by_folder.find(folder);
  return found != probes.by_folder.end() && found->second.is_stalled();
}

bool DiskAnswers(const std::string& folder) {
  constexpr TimeUs kPatienceUs = 5'000'000;
  DiskProbes& probes = OpenProbes();
  MutexLock lock(probes.mutex);
  DiskCalls& calls = probes.by_folder.try_emplace(folder, kPatienceUs).first->second;
  if (calls.is_stalled()) return false;
  calls.Post([folder] {
    struct statvfs ignored {};
    ::statvfs(folder.c_str(), &ignored);  // NFS answers a stat from its cache, but not this.
    FindMissingFolders(folder);
  });
  if (calls.Wait()) {
    probes.by_folder.erase(folder);
    return true;
  }
  LogLine(fmt::format("warning: {}: {}", folder, kHangingDisk));
  return false;
}

FolderDisk FolderDisk::Of(const std::string& path) {
  if (path.empty()) return {};
  // This comes first, because it lets an automounter mount the disk.
  const uint64_t device = FindMissingFolders(path).device;
  std::vector<std::string> recorded = RecordedMounts(path);
  return {path, device, AreMounted(recorded) ? MountPointsAbove(path) : std::move(recorded)};
}

FolderDisk FolderDisk::Probe(const std::string& path) {
  if (path.empty() || DiskAnswers(path)) return Of(path);
  const std::vector<std::string> recorded = RecordedMounts(path);
  return {path, kUnknownDevice,
          recorded.empty() ? MountPointsAbove(path, /*follows_links=*/false) : recorded};
}

FolderDisk FolderDisk::AtStart(const std::string& path) {
  FolderDisk disk = Probe(path);
  const std::string record = path.empty() ? "" : RecordOfMounts(path);
  if (record.empty() || disk.mount_points == RecordedMounts(path)) return disk;
  // A process without a writable state folder still notices an unmount while it runs.
  EnsurePrivateFolder(Of(std::filesystem::path(record).parent_path()));
  SaveFile(record, fmt::format("{}\n", fmt::join(disk.mount_points, "\n")), 0600).IgnoreError();
  return disk;
}

std::string FolderDisk::Advice() const {
  if (!DiskAnswers(path)) return fmt::format("{} cannot be used until its disk answers", path);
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
