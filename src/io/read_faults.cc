#include "io/read_faults.h"

#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <map>
#include <set>
#include <string_view>

#include "base/mutex.h"
#include "base/standard_streams.h"

namespace kvasir {
namespace {

void OnReadFault(int number, siginfo_t* fault, void* context);

struct WatchedMappings {
  struct Mapping {
    const void* end;
    std::string path;
    uint64_t inode;
  };

  WatchedMappings() {
    struct sigaction action = {};
    action.sa_sigaction = OnReadFault;
    action.sa_flags = SA_SIGINFO;
    ::sigaction(SIGBUS, &action, &former_action);
  }

  struct sigaction former_action = {};
  Mutex mutex;
  std::map<const void*, Mapping> by_begin KV_GUARDED_BY(mutex);
  std::set<std::string> rebuildable KV_GUARDED_BY(mutex);
};

WatchedMappings& Watched() {
  static auto* const watched = new WatchedMappings;  // It outlives static mappings.
  return *watched;
}

[[noreturn]] void EndForReadFault(std::string_view path, bool was_removed) {
  WriteLastWords({"kvasir: ", path,
                  ": cannot be read, because the disk failed or the file was truncated; ",
                  was_removed ? "start again to rebuild it\n"
                              : "check the disk, and replace model files by renaming\n"});
  ::_exit(1);
}

void OnReadFault(int number, siginfo_t* fault, void* /*context*/) {
  WatchedMappings& watched = Watched();
  if (fault->si_code == BUS_ADRERR) {
    // The lock is safe in this handler, because its holders never read a mapping. It also holds
    // back other threads that fault, so the message appears once.
    const MutexLock lock(watched.mutex);
    for (const auto& [begin, file] : watched.by_begin) {
      if (fault->si_addr < begin || fault->si_addr >= file.end) continue;
      EndForReadFault(file.path, watched.rebuildable.contains(file.path) &&
                                     RemoveDamagedFile(file.path, file.inode));
    }
  }
  ::sigaction(number, &watched.former_action, nullptr);
  ::raise(number);
}

}  // namespace

void WatchMapping(std::span<const std::byte> bytes, const std::string& path, uint64_t inode) {
  const MutexLock lock(Watched().mutex);
  Watched().by_begin[bytes.data()] = {bytes.data() + bytes.size(), path, inode};
}

void ForgetMapping(const std::byte* begin) {
  const MutexLock lock(Watched().mutex);
  Watched().by_begin.erase(begin);
}

void MarkRebuildable(const std::string& path) {
  const MutexLock lock(Watched().mutex);
  Watched().rebuildable.insert(path);
}

bool RemoveDamagedFile(const std::string& path, uint64_t inode) {
  struct stat now = {};
  if (::stat(path.c_str(), &now) == 0 && now.st_ino != inode) return true;
  return ::unlink(path.c_str()) == 0 || errno == ENOENT;
}

}  // namespace kvasir
