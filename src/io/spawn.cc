#include "io/spawn.h"

#include <fcntl.h>
#include <spawn.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <filesystem>

#include "io/descriptor.h"

namespace kvasir {
namespace {

bool CloseInChildFrom(int first, posix_spawn_file_actions_t* files) {
#if __GLIBC_PREREQ(2, 34)
  return ::posix_spawn_file_actions_addclosefrom_np(files, first) == 0;
#else
  // Other threads may open more until the process starts. They get the lowest free numbers.
  constexpr long kOpenedMeanwhile = 1024;
  long highest = first;
  std::error_code error;
  for (std::filesystem::directory_iterator each("/proc/self/fd", error), end; each != end;
       each.increment(error)) {
    highest = std::max(highest, std::strtol(each->path().filename().c_str(), nullptr, 10));
  }
  const long limit = std::min(highest + kOpenedMeanwhile, ::sysconf(_SC_OPEN_MAX));
  for (int descriptor = first; descriptor < limit; ++descriptor) {
    if (::posix_spawn_file_actions_addclose(files, descriptor) != 0) return false;
  }
  return true;
#endif
}

// `copies` must stay open until the process has started.
bool PassFiles(const std::vector<int>& files, posix_spawn_file_actions_t* actions,
               std::deque<Descriptor>* copies) {
  const int count = static_cast<int>(files.size());
  int next = 0;
  for (int file : files) {
    const int number = next++;
    if (file == kNullFile) {
      if (::posix_spawn_file_actions_addopen(actions, number, "/dev/null", O_RDWR, 0) != 0)
        return false;
    } else if (file != kSameFile) {
      // The copy lies above the child's numbers, so that one file does not replace another.
      file = copies->emplace_back(::fcntl(file, F_DUPFD_CLOEXEC, count)).get();
      if (::posix_spawn_file_actions_adddup2(actions, file, number) != 0) return false;
    }
  }
  return CloseInChildFrom(count, actions);
}

void SetGroupAndSignals(const SpawnOptions& options, posix_spawnattr_t* attributes) {
  sigset_t signals;
  ::sigemptyset(&signals);
  ::posix_spawnattr_setsigmask(attributes, &signals);
  ::sigfillset(&signals);
  ::posix_spawnattr_setsigdefault(attributes, &signals);
  const int group_flags = options.has_own_group ? POSIX_SPAWN_SETPGROUP : 0;
  const int signal_flags =
      options.keeps_signals ? 0 : POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF;
  ::posix_spawnattr_setflags(attributes, static_cast<short>(group_flags | signal_flags));
}

std::vector<char*> PointersTo(std::vector<std::string>& texts) {
  std::vector<char*> pointers;
  pointers.reserve(texts.size() + 1);
  for (std::string& text : texts) pointers.push_back(text.data());
  pointers.push_back(nullptr);
  return pointers;
}

}  // namespace

std::vector<std::string> OwnVariables() {
  std::vector<std::string> variables;
  for (char** each = environ; *each != nullptr; ++each) variables.emplace_back(*each);
  return variables;
}

StatusOr<pid_t> Spawn(SpawnOptions options) {
  posix_spawn_file_actions_t actions;
  ::posix_spawn_file_actions_init(&actions);
  posix_spawnattr_t attributes;
  ::posix_spawnattr_init(&attributes);
  SetGroupAndSignals(options, &attributes);
  std::deque<Descriptor> copies;
  pid_t process = 0;
  int error = EMFILE;
  if (PassFiles(options.files, &actions, &copies)) {
    error =
        ::posix_spawnp(&process, options.program.c_str(), &actions, &attributes,
                       PointersTo(options.arguments).data(), PointersTo(options.variables).data());
  }
  ::posix_spawnattr_destroy(&attributes);
  ::posix_spawn_file_actions_destroy(&actions);
  if (error == 0) return process;
  return MakeStatus(error == ENOENT ? StatusCode::kNotFound : StatusCode::kInternal,
                    std::strerror(error));
}

}  // namespace kvasir
