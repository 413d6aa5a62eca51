// Tells a store's folder that was deleted from one whose disk was unmounted, and creates only the
// first kind again.
// Thread: any; all functions wait for the file system.
#ifndef KVASIR_IO_PRIVATE_FOLDER_H_
#define KVASIR_IO_PRIVATE_FOLDER_H_

#include <cstdint>
#include <string>

namespace kvasir {

inline constexpr const char* kUnmountedDisk = "its disk seems to be unmounted; mount it again";

// The disk that a folder was on when the server started.
struct FolderDisk {
  static FolderDisk Of(const std::string& path);

  // True if the folder is missing and its nearest existing parent is on another device, or if it
  // was a mount point and no longer is. A disk that is mounted again may have another number.
  bool IsUnmounted() const;

  std::string path = {};
  uint64_t device = 0;  // The folder's or, if that was missing, its nearest existing parent's.
  bool is_mount_point = false;
};

// Creates the folder and its parents where they are missing, so that only this user can enter them.
// Returns 0 if the folder exists afterwards, ENODEV if its disk is unmounted, or another errno.
int EnsurePrivateFolder(const FolderDisk& disk);

}  // namespace kvasir

#endif  // KVASIR_IO_PRIVATE_FOLDER_H_
