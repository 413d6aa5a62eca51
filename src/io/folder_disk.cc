#include "io/folder_disk.h"

#include <fmt/ranges.h>
#include <openssl/sha.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <array>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <random>
#include <span>
#include <system_error>
#include <utility>
#include <vector>

#include "base/status.h"
#include "io/disk_calls.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "io/whole_file.h"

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

std::string IdPath(const std::string& folder) { return folder + "/" + kept_files::kFolderId; }

// Empty if the folder has none.
std::string IdInFolder(const std::string& folder) {
  std::string id;
  std::ifstream(IdPath(folder)) >> id;
  return id;
}

// Keeps an id that the folder has. Under other mounts it writes none, because two disks would then
// have the same.
void WriteId(const FolderDisk& disk) {
  if (disk.id.empty() || !IdInFolder(disk.path).empty()) return;
  if (MountsAbove(disk.path) == disk.mounts)
    WriteWholeFile(IdPath(disk.path), disk.id + "\n", 0644).IgnoreError();
}

bool HasLeftDisk(const FolderDisk& disk, const MissingFolders& missing) {
  if (!missing.paths.empty() && missing.device != disk.device &&
      disk.device != FolderDisk::kUnknownDevice) {
    return true;
  }
  return !AreMounted(disk.mounts) && (disk.id.empty() || IdInFolder(disk.path) != disk.id);
}

// The id and the mounts are in a second file, which counts only while the first one exists. Without an
// id, the first one has the mount points. Processes of 0.14.0 may share both files.
FolderDisk ReadRecord(const std::string& folder) {
  FolderDisk disk = {folder, FolderDisk::kUnknownDevice};
  const std::string record = RecordOfMounts(folder);
  std::ifstream points(record);
  if (!points.is_open()) return disk;
  std::ifstream with_id(record + kept_files::kIdRecordEnd);
  with_id >> disk.id;
  if (disk.id.empty()) {
    for (Mount mount; points >> mount.point;) disk.mounts.push_back(mount);
  } else {
    for (Mount mount; with_id >> mount.point >> mount.root;) disk.mounts.push_back(mount);
  }
  return disk;
}

// A process without a writable state folder still notices an unmount while it runs.
void WriteRecord(const FolderDisk& disk) {
  const std::string record = RecordOfMounts(disk.path);
  const FolderDisk recorded = ReadRecord(disk.path);
  if (record.empty() || (recorded.id == disk.id && recorded.mounts == disk.mounts)) return;
  std::string points;
  std::string with_id = disk.id + "\n";
  for (const Mount& mount : disk.mounts) {
    if (disk.id.empty()) {
      points += mount.point + "\n";
    } else {
      with_id += fmt::format("{} {}\n", mount.point, mount.root);
    }
  }
  EnsurePrivateFolder(FolderDisk::Of(InStateFolder(kept_files::kMountsFolder)));
  // An empty file also fits on a full disk, where it must not replace the only mount points.
  if (WriteWholeFile(record + kept_files::kIdRecordEnd, with_id, 0600).ok())
    WriteWholeFile(record, points, 0600).IgnoreError();
}

bool AnswersProbe(const std::string& path) {
  DiskCalls calls(FolderDisk::kProbePatienceUs);
  if (path.empty() || FolderDisk::Answers(path, calls)) return true;
  LogLine(fmt::format("warning: {}: {}", path, kHangingDisk));
  return false;
}

}  // namespace

// Machines that share a home have their own mounts, so the name covers the machine too.
std::string RecordOfMounts(const std::string& folder) {
  const std::string records = InStateFolder(kept_files::kMountsFolder);
  if (records.empty() || folder.empty()) return "";
  std::string machine;
  std::ifstream("/etc/machine-id") >> machine;
  std::error_code ignored;
  const std::string name =
      machine + (std::filesystem::absolute(folder, ignored) / "").lexically_normal().string();
  std::array<unsigned char, SHA256_DIGEST_LENGTH> digest = {};
  ::SHA256(reinterpret_cast<const unsigned char*>(name.data()), name.size(), digest.data());
  return fmt::format("{}/{:02x}", records, fmt::join(std::span(digest).first(8), ""));
}

void FolderDisk::WaitFor(const std::string& path) {
  struct statvfs ignored {};
  ::statvfs(path.c_str(), &ignored);
  FindMissingFolders(path);
}

bool FolderDisk::Answers(const std::string& path, DiskCalls& calls) {
  if (calls.is_stalled()) return false;
  calls.Post([path] { WaitFor(path); });
  return calls.Wait();
}

FolderDisk FolderDisk::Of(const std::string& path) {
  if (path.empty()) return {};
  FolderDisk disk = ReadRecord(path);
  // This comes before the mounts are read, because it lets an automounter mount the disk.
  disk.device = FindMissingFolders(path).device;
  if (disk.IsUnmounted()) {
    disk.state = State::kUnmounted;
    return disk;
  }
  FolderDisk present = {path, disk.device, MountsAbove(path), IdInFolder(path)};
  // A deleted folder gets its id back.
  if (present.id.empty() && present.mounts == disk.mounts) present.id = disk.id;
  return present;
}

FolderDisk FolderDisk::Probe(const std::string& path) {
  if (AnswersProbe(path)) return Of(path);
  FolderDisk disk = ReadRecord(path);
  if (disk.mounts.empty())
    disk = {path, kUnknownDevice, MountsAbove(path, /*follows_links=*/false)};
  disk.state = State::kHanging;
  return disk;
}

FolderDisk FolderDisk::AtStart(const std::string& path) {
  FolderDisk disk = Probe(path);
  if (!path.empty() && !disk.is_absent()) {
    std::random_device random;
    if (disk.id.empty()) disk.id = fmt::format("{:08x}{:08x}", random(), random());
    WriteId(disk);
    // A missing folder gets the id when it is created. A read-only one stays without.
    if (FindMissingFolders(path).paths.empty()) disk.id = IdInFolder(path);
  }
  WriteRecord(disk);
  return disk;
}

std::string FolderDisk::absence() const {
  if (!is_absent()) return "";
  return hangs() ? kHangingDisk : kUnmountedDisk;
}

std::string FolderDisk::advice() const {
  if (hangs()) return fmt::format("{} cannot be used until its disk answers", path);
  return fmt::format("{}: {}. If that disk is gone for good, delete {} and restart", path,
                     kUnmountedDisk, RecordOfMounts(path));
}

void FolderDisk::ProbeAgain() {
  state = State::kHanging;
  if (AnswersProbe(path)) state = IsUnmounted() ? State::kUnmounted : State::kPresent;
}

bool FolderDisk::IsUnmounted() const { return HasLeftDisk(*this, FindMissingFolders(path)); }

int EnsurePrivateFolder(const FolderDisk& disk) {
  const MissingFolders missing = FindMissingFolders(disk.path);
  if (HasLeftDisk(disk, missing)) return ENODEV;
  if (missing.error != 0) return missing.error;
  for (const std::filesystem::path& folder : missing.paths) {
    // Another thread or process may create them at the same time.
    if (::mkdir(folder.c_str(), 0700) != 0 && errno != EEXIST) return errno;
  }
  WriteId(disk);
  return 0;
}

}  // namespace kvasir
