// A preloaded library that imitates a cluster's file system or a laptop, for shared_servers_test.py
// and absent_disks_test.py.
//
//   KVASIR_TEST_LOCKS=nfs     an exclusive lock needs a file that is open for writing
//   KVASIR_TEST_LOCKS=local   every lock is granted, as if each process had its own machine
//   KVASIR_TEST_LOCKS=none    every lock fails
//   KVASIR_TEST_MOUNTS=FILE   replaces /proc/self/mountinfo
//   KVASIR_TEST_SUSPEND=1     the process stops itself when it begins to write a GGUF file
//   KVASIR_TEST_QUOTA=FOLDER  its file `quota` has the most bytes, and the most files and folders
//   KVASIR_TEST_KERNEL=NAME   the kernel has this release, and every disk has 1 TiB free
//   KVASIR_TEST_SLEPT=FILE    the date is as many hours ahead as this file has bytes
//   KVASIR_TEST_HANG=FOLDER   calls with a path below it wait while the file FOLDER.hangs exists
//   KVASIR_TEST_FAULT=FILE    it cannot be opened while FILE.open exists, nor read while FILE.read does
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <fts.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <cerrno>
#include <climits>
#include <csignal>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <ctime>

namespace {

bool LocksAre(const char* kind) {
  return getenv("KVASIR_TEST_LOCKS") != nullptr && strcmp(getenv("KVASIR_TEST_LOCKS"), kind) == 0;
}

int Refuse(int error) {
  errno = error;
  return -1;
}

void WaitOutHang(const char* path) {
  const char* const folder = getenv("KVASIR_TEST_HANG");
  if (folder == nullptr || strncmp(path, folder, strlen(folder)) != 0) return;
  char flag[PATH_MAX];
  snprintf(flag, sizeof(flag), "%s.hangs", folder);
  while (faccessat(AT_FDCWD, flag, F_OK, 0) == 0) usleep(100'000);
}

bool HasFault(const char* path, const char* call) {
  const char* const file = getenv("KVASIR_TEST_FAULT");
  char real[PATH_MAX], flag[PATH_MAX];
  if (file == nullptr || realpath(path, real) == nullptr || strcmp(real, file) != 0) return false;
  snprintf(flag, sizeof(flag), "%s.%s", file, call);
  return faccessat(AT_FDCWD, flag, F_OK, 0) == 0;
}

bool ExceedsQuota(off_t more_bytes, off_t more_files) {
  char* const folders[] = {getenv("KVASIR_TEST_QUOTA"), nullptr};
  if (folders[0] == nullptr) return false;
  char path[PATH_MAX];
  snprintf(path, sizeof(path), "%s/quota", folders[0]);
  off_t bytes = 0, files = 0;
  FILE* const quota = fopen(path, "r");
  if (fscanf(quota, "%ld %ld", &bytes, &files) != 2) abort();
  fclose(quota);
  FTS* const walk = fts_open(folders, FTS_PHYSICAL | FTS_NOCHDIR, nullptr);
  while (const FTSENT* entry = fts_read(walk)) {
    if (entry->fts_info == FTS_F) bytes -= entry->fts_statp->st_size;
    if (entry->fts_info == FTS_F || entry->fts_info == FTS_D) --files;
  }
  fts_close(walk);
  return bytes < more_bytes || files < more_files;
}

}  // namespace

int uname(utsname* system) noexcept {
  const auto result = static_cast<int>(syscall(SYS_uname, system));
  if (const char* const name = getenv("KVASIR_TEST_KERNEL"))
    snprintf(system->release, sizeof(system->release), "%s", name);
  return result;
}

int statvfs(const char* path, struct statvfs* disk) noexcept {
  WaitOutHang(path);
  const int result = reinterpret_cast<decltype(&statvfs)>(dlsym(RTLD_NEXT, "statvfs"))(path, disk);
  if (result == 0 && getenv("KVASIR_TEST_KERNEL") != nullptr)
    disk->f_blocks = disk->f_bavail = (fsblkcnt_t{1} << 40) / disk->f_frsize;
  return result;
}

int clock_gettime(clockid_t clock, timespec* now) noexcept {
  const auto result = static_cast<int>(syscall(SYS_clock_gettime, clock, now));
  const char* const slept = clock == CLOCK_REALTIME ? getenv("KVASIR_TEST_SLEPT") : nullptr;
  if (struct stat about = {}; slept != nullptr && stat(slept, &about) == 0)
    now->tv_sec += 3600 * about.st_size;
  return result;
}

int flock(int file, int how) noexcept {
  if (LocksAre("none")) return Refuse(ENOSYS);
  if (LocksAre("local")) return 0;
  if (LocksAre("nfs") && (how & LOCK_EX) != 0 && (fcntl(file, F_GETFL) & O_ACCMODE) == O_RDONLY)
    return Refuse(EBADF);
  return static_cast<int>(syscall(SYS_flock, file, how));
}

FILE* fopen(const char* path, const char* mode) {
  if (HasFault(path, "read")) path = "/proc/self/mem";  // Reading the address 0 gives EIO.
  return reinterpret_cast<decltype(&fopen)>(dlsym(RTLD_NEXT, "fopen"))(path, mode);
}

FILE* fopen64(const char* path, const char* mode) {
  const char* const mounts = getenv("KVASIR_TEST_MOUNTS");
  return fopen(mounts != nullptr && strcmp(path, "/proc/self/mountinfo") == 0 ? mounts : path,
               mode);
}

int stat(const char* path, struct stat* about) noexcept {
  WaitOutHang(path);
  return fstatat(AT_FDCWD, path, about, 0);
}

int access(const char* path, int mode) noexcept {
  WaitOutHang(path);
  return faccessat(AT_FDCWD, path, mode, 0);
}

int rename(const char* from, const char* to) noexcept {
  WaitOutHang(from);
  return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int unlink(const char* path) noexcept {
  WaitOutHang(path);
  return unlinkat(AT_FDCWD, path, 0);
}

DIR* opendir(const char* path) {
  WaitOutHang(path);
  return reinterpret_cast<decltype(&opendir)>(dlsym(RTLD_NEXT, "opendir"))(path);
}

int mkdir(const char* path, mode_t mode) noexcept {
  WaitOutHang(path);
  if (access(path, F_OK) != 0 && ExceedsQuota(0, 1)) return Refuse(EDQUOT);
  return mkdirat(AT_FDCWD, path, mode);
}

int open(const char* path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  const mode_t mode = va_arg(rest, mode_t);
  va_end(rest);
  WaitOutHang(path);
  if (HasFault(path, "open")) return Refuse(EIO);
  if ((flags & O_CREAT) != 0 && strstr(path, "/clear-") != nullptr && ExceedsQuota(0, 1))
    return Refuse(EDQUOT);
  return openat(AT_FDCWD, path, flags, mode);
}

ssize_t pwrite64(int file, const void* from, size_t count, off64_t at) {
  return pwrite(file, from, count, at);
}

ssize_t pwrite(int file, const void* from, size_t count, off_t at) {
  if (getenv("KVASIR_TEST_SUSPEND") != nullptr && count >= 4 && memcmp(from, "GGUF", 4) == 0)
    raise(SIGSTOP);
  struct stat about = {};
  fstat(file, &about);
  const off_t growth = at + static_cast<off_t>(count) - about.st_size;
  if (growth > 0 && ExceedsQuota(growth, 0)) return Refuse(EDQUOT);
  return syscall(SYS_pwrite64, file, from, count, at);
}
