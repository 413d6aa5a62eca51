#include "library/converter.h"

#include <spawn.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstring>
#include <thread>

#include "base/byte_size.h"
#include "io/descriptor.h"
#include "io/spawn_files.h"
#include "io/text_file.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// A file in memory. Unlike a pipe, it never makes either side wait, and RLIMIT_FSIZE bounds it.
class MemoryFile {
 public:
  int descriptor() const { return file_.get(); }

  bool Fill(std::string_view bytes) const {
    const ssize_t written = ::pwrite(file_.get(), bytes.data(), bytes.size(), 0);
    return written == std::ssize(bytes);
  }

  StatusOr<std::string> Read() const {
    return ReadBinary(fmt::format("/proc/self/fd/{}", file_.get()), kMaxTextBytes);
  }

 private:
  const Descriptor file_{::memfd_create("document", MFD_CLOEXEC)};
};

// `streams` become its standard input, output and error.
StatusOr<pid_t> SpawnConverter(std::vector<std::string>& command,
                               const std::array<MemoryFile, 3>& streams) {
  posix_spawn_file_actions_t files;
  ::posix_spawn_file_actions_init(&files);
  int next = 0;
  for (const MemoryFile& stream : streams)
    ::posix_spawn_file_actions_adddup2(&files, stream.descriptor(), next++);
  const bool closes_others = CloseInChildFrom(next, &files);

  // A server blocks and ignores signals, which would also disarm the limits.
  posix_spawnattr_t attributes;
  ::posix_spawnattr_init(&attributes);
  sigset_t signals;
  ::sigemptyset(&signals);
  ::posix_spawnattr_setsigmask(&attributes, &signals);
  ::sigfillset(&signals);
  ::posix_spawnattr_setsigdefault(&attributes, &signals);
  ::posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);

  std::vector<char*> arguments;
  arguments.reserve(command.size() + 1);
  for (std::string& word : command) arguments.push_back(word.data());
  arguments.push_back(nullptr);
  std::string locale = "LC_ALL=C.UTF-8";
  const std::array<char*, 2> variables = {locale.data(), nullptr};
  pid_t process = 0;
  const int error = !closes_others
                        ? EMFILE
                        : ::posix_spawnp(&process, arguments.front(), &files, &attributes,
                                         arguments.data(), variables.data());
  ::posix_spawnattr_destroy(&attributes);
  ::posix_spawn_file_actions_destroy(&files);
  if (error == 0) return process;
  if (error == ENOENT) return NotFound("{} is not installed", command.front());
  return Internal("{} cannot be started: {}", command.front(), std::strerror(error));
}

// RLIMIT_AS would stop pandoc, which reserves a terabyte of addresses. RLIMIT_CPU ends a converter whose
// server was killed, and a core dump would keep the document.
void LimitConverter(pid_t process, const ConverterLimits& limits) {
  const auto set = [process](auto resource, uint64_t value) {
    const rlimit limit = {value, value};
    (void)::prlimit(process, resource, &limit, nullptr);
  };
  set(RLIMIT_DATA, limits.memory_bytes);
  set(RLIMIT_FSIZE, limits.output_bytes);
  set(RLIMIT_CPU, static_cast<uint64_t>(limits.time_us / 1'000'000) + 1);
  set(RLIMIT_CORE, 0);
  constexpr int kNiceness = 10;  // Answers go first.
  (void)::setpriority(PRIO_PROCESS, static_cast<id_t>(process), kNiceness);
}

// Returns its status, as waitpid gives it.
StatusOr<int> AwaitConverter(pid_t process, const std::atomic<bool>& stops, TimeUs time_us) {
  const TimeUs deadline = SteadyClock().Now() + time_us;
  int status = 0;
  for (pid_t ended = 0; ended != process; ended = ::waitpid(process, &status, WNOHANG)) {
    if (ended < 0) return Internal("cannot be awaited: {}", std::strerror(errno));
    if (stops.load() || SteadyClock().Now() > deadline) {
      ::kill(process, SIGKILL);
      ::waitpid(process, &status, 0);
      return Internal("has not ended within {} s", time_us / 1'000'000);
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  return status;
}

}  // namespace

StatusOr<std::string> RunConverter(std::vector<std::string> command, std::string_view input,
                                   const std::atomic<bool>& stops, const ConverterLimits& limits) {
  const std::array<MemoryFile, 3> streams;
  const auto& [source, output, complaints] = streams;
  const std::string& program = command.front();
  if (!source.Fill(input)) return Internal("{} gets no input: {}", program, std::strerror(errno));
  KV_ASSIGN_OR_RETURN(const pid_t process, SpawnConverter(command, streams));
  LimitConverter(process, limits);
  const StatusOr<int> status = AwaitConverter(process, stops, limits.time_us);
  if (!status.ok()) return Internal("{} {}", program, MessageOf(status.status()));
  if (*status == 0) return output.Read();
  if (WIFSIGNALED(*status) && WTERMSIG(*status) == SIGXFSZ)
    return InvalidArgument("its text is longer than {}", ShownBytes(limits.output_bytes));
  constexpr size_t kMaxComplaintBytes = 200;
  const std::string all = complaints.Read().value_or("");
  const std::string_view lines = std::string_view(all).substr(0, all.find_last_not_of('\n') + 1);
  const std::string_view said = lines.substr(lines.rfind('\n') + 1, kMaxComplaintBytes);
  return InvalidArgument("{} cannot read it: {}", program,
                         said.empty() ? "it has failed without a message" : RepairUtf8(said));
}

}  // namespace kvasir
