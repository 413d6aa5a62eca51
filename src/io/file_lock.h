// All of Kvasir's file locks, and what they prove on each kind of file system.
//
// A lock belongs to an open file, and ends with its process. On NFS, an exclusive lock needs a file
// that is open for writing, and the lock of a folder stays on its machine. Other mounts keep all locks
// on their machine, or have none. So a free lock does not always prove that a file is unused.
// io/writer_lock.h excludes other writers on all of these. Thread: any. Source: flock(2), nfs(5).
#ifndef KVASIR_IO_FILE_LOCK_H_
#define KVASIR_IO_FILE_LOCK_H_

#include <cstdint>
#include <string>
#include <string_view>

namespace kvasir {

enum class LockReach {
  kLocalDisk,    // No other machine has the files.
  kAllMachines,  // Only for files: the locks of folders may stay on their machine.
  kUncertain,    // Other machines may use the files unseen.
};
LockReach LockReachOf(int file);
// The same from the text of /proc/self/mountinfo, for a device such as "0:53".
LockReach LockReachIn(std::string_view mounts, std::string_view device);

enum class LockAttempt { kTaken, kBusy, kUnsupported };
LockAttempt TryLockExclusively(int file);
// False if the open file was renamed or removed. Its lock then excludes no newcomer.
bool IsFileAt(int file, const std::string& path);

enum class FileUse { kUnused, kUsed, kUnknown };
// Makes UseOfFile report the file while it is open.
void HoldFile(int file);
FileUse UseOfFile(const std::string& path);
// Whether any process of this machine has the file open, with or without a lock. Only its owner and
// root can tell.
FileUse UseByOtherProcesses(const std::string& path);

// A claim on one byte of a file or folder shows that a process is there, and excludes nothing.
// False if the file system has no locks.
bool ClaimByte(int file, int64_t offset);
// The claims of `file` itself do not count. kUnused holds only as far as the locks reach.
FileUse UseOfByte(int file, int64_t offset);

}  // namespace kvasir

#endif  // KVASIR_IO_FILE_LOCK_H_
