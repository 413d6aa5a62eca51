// Tells a store's folder that was deleted from one whose disk was unmounted, and creates only the
// first kind again.
// Thread: any; all functions wait for the file system.
#ifndef KVASIR_IO_PRIVATE_FOLDER_H_
#define KVASIR_IO_PRIVATE_FOLDER_H_

#include <cstdint>
#include <string>
#include <vector>

namespace kvasir {

inline constexpr const char* kUnmountedDisk = "its disk seems to be unmounted; mount it again";

inline constexpr const char* kHangingDisk = "the disk does not answer";

// Waits a few seconds at most for the folder's disk, and logs a hang. That is remembered until it ends,
// so a start waits only once.
bool DiskAnswers(const std::string& folder);
// Whether such a hang is remembered. It does not touch the disk.
bool IsKnownToHang(const std::string& folder);

// The disk that a folder is on, or was on at an earlier start.
struct FolderDisk {
  static constexpr uint64_t kUnknownDevice = UINT64_MAX;

  static FolderDisk Of(const std::string& path);
  // The same, but a disk that hangs is known only by its mount points.
  static FolderDisk Probe(const std::string& path);
  // Probe, for a folder that this process will write to. It leaves a record in the state folder,
  // without which a later start could not tell an empty mount point from a new folder.
  static FolderDisk AtStart(const std::string& path);

  // True if one of its mount points is none any more, or if the folder is missing and its nearest
  // existing parent is on another device. A disk that is mounted again may have another number.
  bool IsUnmounted() const;
  // Whether a start must go on without it: it is unmounted, or hangs. Waits as DiskAnswers does.
  bool IsAbsent() const { return !path.empty() && (!DiskAnswers(path) || IsUnmounted()); }
  // What the operator can do about a disk that is absent at the start.
  std::string Advice() const;

  std::string path = {};
  uint64_t device = 0;  // The folder's or, if that was missing, its nearest existing parent's.
  std::vector<std::string> mount_points = {};  // Those that lead to it (io/mount_points.h).
};

// Creates the folder and its parents where they are missing, so that only this user can enter them.
// Returns 0 if the folder exists afterwards, ENODEV if its disk is unmounted, or another errno.
int EnsurePrivateFolder(const FolderDisk& disk);

}  // namespace kvasir

#endif  // KVASIR_IO_PRIVATE_FOLDER_H_
