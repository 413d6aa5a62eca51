#include "wire/child_process.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <utility>
#include <vector>

#include "io/spawn.h"

namespace kvasir {
namespace {

constexpr int kInstructionsFile = kPinsFile + 1;

}  // namespace

int FileInMemory(const std::string& text) {
  const Descriptor file(::memfd_create("kvasir", MFD_CLOEXEC));
  if (::pwrite(file.get(), text.data(), text.size(), 0) != std::ssize(text)) return -1;
  return ::fcntl(file.get(), F_DUPFD_CLOEXEC, kInstructionsFile + 1);
}

StatusOr<std::unique_ptr<ChildProcess>> ChildProcess::Start(std::string name,
                                                            const std::string& instructions,
                                                            int pins_file) {
  std::array<int, 2> ends = {};
  if (::socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends.data()) != 0) {
    return Internal("cannot start a process: {}", std::strerror(errno));
  }
  const Descriptor own(ends[0]), other(ends[1]);
  const Descriptor told(FileInMemory(instructions));
  std::vector<std::string> variables = OwnVariables();
  variables.insert(variables.begin(),
                   fmt::format("{}=/proc/self/fd/{}", kParentVariable, kInstructionsFile));
  static_assert(kParentSocket == 3 && kPinsFile == 4);
  // In a group of its own, so that Ctrl-C reaches only the parent, which first completes its requests.
  const StatusOr<pid_t> id =
      Spawn({.program = "/proc/self/exe",
             .arguments = {"kvasir", "serve", std::move(name)},
             .variables = std::move(variables),
             .files = {kSameFile, kSameFile, kSameFile, other.get(), pins_file, told.get()},
             .has_own_group = true,
             .keeps_signals = true});
  if (!id.ok()) return Internal("cannot start a process: {}", MessageOf(id.status()));
  return std::make_unique<ChildProcess>(*id, ::fcntl(own.get(), F_DUPFD_CLOEXEC, 0));
}

ChildProcess::~ChildProcess() {
  if (id_ == 0) return;
  Signal(SIGKILL);
  ::waitpid(id_, nullptr, 0);
}

std::optional<std::string> ChildProcess::NextMessage() const {
  std::array<char, 4096> buffer = {};
  const ssize_t size = ::recv(socket_.get(), buffer.data(), buffer.size(), MSG_DONTWAIT);
  if (size <= 0) return std::nullopt;
  return std::string(buffer.data(), static_cast<size_t>(size));
}

void ChildProcess::LetLoad() const {
  ::send(socket_.get(), "load", 4, MSG_DONTWAIT | MSG_NOSIGNAL);
}

void ChildProcess::Signal(int number) const {
  if (id_ != 0) ::kill(id_, number);
}

std::optional<ChildEnding> ChildProcess::Ending() {
  int status = 0;
  if (id_ != 0 && ::waitpid(id_, &status, WNOHANG) == 0) return std::nullopt;
  id_ = 0;
  if (WIFSIGNALED(status)) return ChildEnding{false, fmt::format("by signal {}", WTERMSIG(status))};
  const int code = WEXITSTATUS(status);
  return ChildEnding{code == 0, fmt::format("with exit code {}", code)};
}

}  // namespace kvasir
