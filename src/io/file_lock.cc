#include "io/file_lock.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <cerrno>
#include <csignal>
#include <fstream>
#include <sstream>

#include "base/status.h"
#include "io/descriptor.h"

namespace kvasir {
namespace {

LockReach LockReachOfMount(const std::string& type, const std::string& options) {
  const auto is = [&type](const char* types) {
    return ::fnmatch(types, type.c_str(), FNM_EXTMATCH) == 0;
  };
  const auto has = [all = "," + options + ","](const char* words) {
    return ::fnmatch(fmt::format("*,@({}),*", words).c_str(), all.c_str(), FNM_EXTMATCH) == 0;
  };
  if (is("lustre")) return has("flock") ? LockReach::kAllMachines : LockReach::kUncertain;
  if (is("@(nfs|nfs4|cifs|smb3|ceph|gfs2|ocfs2)")) {
    const bool is_local = has("nolock|local_lock=@(all|flock|posix)|nobrl|localflocks");
    return is_local ? LockReach::kUncertain : LockReach::kAllMachines;
  }
  // The options of these do not show how far their locks reach.
  const bool is_shared = is("@(gpfs|beegfs|panfs|wekafs|pvfs2|afs|dvs|fuse|fuse.!(*overlayfs))");
  return is_shared ? LockReach::kUncertain : LockReach::kLocalDisk;
}

struct flock LockOfByte(int16_t type, int64_t offset) {
  struct flock lock {};
  lock.l_type = type;
  lock.l_whence = SEEK_SET;
  lock.l_start = offset;
  lock.l_len = 1;
  return lock;
}

// Only NFS insists on a writable file, and another user's file may be read-only.
int OpenToLock(const std::string& path) {
  const int file = ::open(path.c_str(), O_RDWR | O_CLOEXEC);
  return file >= 0 ? file : ::open(path.c_str(), O_RDONLY | O_CLOEXEC);
}

}  // namespace

LockReach LockReachIn(std::string_view mounts, std::string_view device) {
  std::istringstream lines{std::string(mounts)};
  // ID PARENT DEVICE ... - TYPE SOURCE OPTIONS
  for (std::string id, number, rest; lines >> id >> id >> number && std::getline(lines, rest);) {
    const size_t dash = rest.find(" - ");
    if (number != device || dash == std::string::npos) continue;
    rest.erase(0, dash + 3);
    return LockReachOfMount(rest.substr(0, rest.find(' ')), rest.substr(rest.rfind(' ') + 1));
  }
  return LockReach::kLocalDisk;  // Subvolumes and the layers of an overlay are not listed.
}

LockReach LockReachOf(int file) {
  struct stat about = {};
  if (::fstat(file, &about) != 0) return LockReach::kUncertain;
  std::ostringstream mounts;
  mounts << std::ifstream("/proc/self/mountinfo").rdbuf();
  return LockReachIn(mounts.str(), fmt::format("{}:{}", major(about.st_dev), minor(about.st_dev)));
}

LockAttempt TryLockExclusively(int file) {
  if (TEMP_FAILURE_RETRY(::flock(file, LOCK_EX | LOCK_NB)) == 0) return LockAttempt::kTaken;
  return errno == EWOULDBLOCK ? LockAttempt::kBusy : LockAttempt::kUnsupported;
}

bool IsFileAt(int file, const std::string& path) {
  struct stat held = {}, named = {};
  return ::fstat(file, &held) == 0 && ::stat(path.c_str(), &named) == 0 &&
         held.st_ino == named.st_ino && held.st_dev == named.st_dev;
}

void HoldFile(int file) { (void)TEMP_FAILURE_RETRY(::flock(file, LOCK_SH)); }

FileUse UseOfFile(const std::string& path) {
  const Descriptor file(OpenToLock(path)), rival(OpenToLock(path));
  const LockAttempt attempt = TryLockExclusively(file.get());
  if (attempt == LockAttempt::kBusy) return FileUse::kUsed;
  // The second attempt exposes a file system that grants every lock.
  const bool is_proven = attempt == LockAttempt::kTaken &&
                         TryLockExclusively(rival.get()) == LockAttempt::kBusy &&
                         LockReachOf(file.get()) != LockReach::kUncertain;
  return is_proven ? FileUse::kUnused : FileUse::kUnknown;
}

// Linux grants a write lease only for a file that is open once. Should another process open it before
// the lease ends, the default signal would end this one.
FileUse UseByOtherProcesses(const std::string& path) {
  const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  ::fcntl(file.get(), F_SETSIG, SIGURG);
  if (::fcntl(file.get(), F_SETLEASE, F_WRLCK) == 0) return FileUse::kUnused;
  return errno == EAGAIN ? FileUse::kUsed : FileUse::kUnknown;
}

bool ClaimByte(int file, int64_t offset) {
  const struct flock lock = LockOfByte(F_RDLCK, offset);
  return ::fcntl(file, F_OFD_SETLK, &lock) == 0;
}

FileUse UseOfByte(int file, int64_t offset) {
  struct flock lock = LockOfByte(F_WRLCK, offset);
  if (::fcntl(file, F_OFD_GETLK, &lock) != 0) return FileUse::kUnknown;
  return lock.l_type == F_UNLCK ? FileUse::kUnused : FileUse::kUsed;
}

}  // namespace kvasir
