// FolderRecord: the mounts that a library's folder needs, above it and within it.
//
// It lies in the state folder, so that a later start can tell an empty mount point from a folder whose
// documents were deleted. The library's own folder is never written.
// Thread: one at a time; it waits for the disk. Format: docs/dev/FORMATS.md.
#ifndef KVASIR_LIBRARY_FOLDER_RECORD_H_
#define KVASIR_LIBRARY_FOLDER_RECORD_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "io/mount_points.h"

namespace kvasir {

class FolderRecord {
 public:
  // The folders for which this machine has a record.
  static std::vector<std::string> RecordedFolders();

  // Reads the record, if there is one.
  explicit FolderRecord(std::string folder);

  bool exists() const { return !saved_.empty() || !mounts_.empty(); }
  // The mounts that lead to the folder's documents now.
  std::vector<Mount> CurrentMounts() const;
  // Fails if a recorded disk is not mounted, and says what to do.
  Status CheckMounts();
  // Without a writable state folder, it remembers them only while the process runs.
  void Record(const std::vector<Mount>& mounts);
  // Whether the folder is gone, although its disks are mounted.
  bool IsFolderDeleted() const;

 private:
  const std::string folder_;
  const std::string path_;  // Empty if there is no state folder.
  std::vector<Mount> mounts_;
  std::string saved_;  // The content of the file; empty if there is none.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_FOLDER_RECORD_H_
