#include "tests/simulation/block_disk.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>

#include "base/check.h"
#include "tests/simulation/machine.h"

namespace kvasir {
namespace {

using DiskFault = BlockDisk::Fault;

DiskFault CurrentFault() {
  const MachineClock* const machine = MachineClock::current;
  return machine != nullptr && machine->disk != nullptr ? machine->disk->fault : DiskFault::kNone;
}

bool FoldersAreReadOnly() {
  return CurrentFault() == DiskFault::kReadOnlyFolders || CurrentFault() == DiskFault::kReadOnly;
}

int FailWith(int error) {
  errno = error;
  return -1;
}

}  // namespace

BlockDisk::BlockDisk() {
  const std::string parent =
      ::access("/dev/shm", W_OK) == 0 ? "/dev/shm" : std::filesystem::temp_directory_path();
  folder_ = parent + "/kvasir-simulation-XXXXXX";
  KV_CHECK(::mkdtemp(folder_.data()) != nullptr);
}

BlockDisk::~BlockDisk() { std::filesystem::remove_all(folder_); }

std::unique_ptr<DiskStore> BlockDisk::Open() const {
  DiskStore::Options options;
  options.directory = folder_;
  options.max_bytes = 1 << 20;
  options.writes_a_day = 0;
  return DiskStore::Open(std::move(options), BlockCodec::ForNode()).value();
}

void BlockDisk::Wipe() {
  fault = Fault::kNone;
  std::filesystem::remove_all(folder_);
  std::filesystem::create_directory(folder_);
}

int RealOpen(const char* path, int flags, ...) asm("__real_open");
ssize_t RealWrite(int file, const void* from, size_t bytes) asm("__real_write");
ssize_t RealPwrite(int file, const void* from, size_t bytes, off_t at) asm("__real_pwrite");
int RealMkdir(const char* path, mode_t mode) asm("__real_mkdir");
int RealRename(const char* from, const char* to) asm("__real_rename");
int RealUnlink(const char* path) asm("__real_unlink");

int SimulatedOpen(const char* path, int flags, mode_t mode) asm("__wrap_open");
ssize_t SimulatedWrite(int file, const void* from, size_t bytes) asm("__wrap_write");
ssize_t SimulatedPwrite(int file, const void* from, size_t bytes, off_t at) asm("__wrap_pwrite");
int SimulatedMkdir(const char* path, mode_t mode) asm("__wrap_mkdir");
int SimulatedRename(const char* from, const char* to) asm("__wrap_rename");
int SimulatedUnlink(const char* path) asm("__wrap_unlink");
int SimulatedFallocate(int, int, off_t, off_t) asm("__wrap_fallocate");
int SimulatedSetpriority(int, id_t, int) asm("__wrap_setpriority");

int SimulatedOpen(const char* path, int flags, mode_t mode) {
  if ((flags & O_ACCMODE) != O_RDONLY && CurrentFault() == DiskFault::kReadOnly)
    return FailWith(EROFS);
  if ((flags & O_CREAT) != 0 && FoldersAreReadOnly() && ::access(path, F_OK) != 0)
    return FailWith(EACCES);
  return RealOpen(path, flags & ~O_DIRECT, mode);
}

// Tombstones are appended with write, and blocks are written with pwrite.
ssize_t SimulatedWrite(int file, const void* from, size_t bytes) {
  const bool is_torn = file > STDERR_FILENO && CurrentFault() == DiskFault::kReserveSpent;
  return RealWrite(file, from, is_torn ? bytes * 9 / 10 : bytes);
}

ssize_t SimulatedPwrite(int file, const void* from, size_t bytes, off_t at) {
  if (CurrentFault() == DiskFault::kFull || CurrentFault() == DiskFault::kReserveSpent)
    return FailWith(ENOSPC);
  return RealPwrite(file, from, bytes, at);
}

int SimulatedMkdir(const char* path, mode_t mode) {
  return FoldersAreReadOnly() ? FailWith(EROFS) : RealMkdir(path, mode);
}

int SimulatedRename(const char* from, const char* to) {
  return FoldersAreReadOnly() ? FailWith(EROFS) : RealRename(from, to);
}

int SimulatedUnlink(const char* path) {
  return FoldersAreReadOnly() ? FailWith(EROFS) : RealUnlink(path);
}

// A real reserve would take most of a seed's time.
int SimulatedFallocate(int, int, off_t, off_t) { return 0; }

// The disk's threads lower their priority, which here would be that of the whole program.
int SimulatedSetpriority(int, id_t, int) { return 0; }

}  // namespace kvasir
