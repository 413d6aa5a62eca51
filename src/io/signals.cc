#include "io/signals.h"

#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <ctime>
#include <initializer_list>

namespace kvasir {
namespace {

std::atomic<bool> got_sighup{false};
std::atomic<uint64_t> sighup_count{0};
std::atomic<bool> ends_with_terminal{false};

bool HasTerminal() {
  const int terminal = ::open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
  if (terminal < 0) return errno == EMFILE || errno == ENFILE;
  ::close(terminal);
  return true;
}

// Only once: both the shell and the kernel send SIGHUP, and a second SIGTERM would cut the drain.
void EndWithTerminal() {
  if (ends_with_terminal.exchange(false)) ::kill(::getpid(), SIGTERM);
}

void OnHangUp(int /*number*/) {
  const int saved = errno;
  if (ends_with_terminal.load() && !HasTerminal()) {
    EndWithTerminal();
  } else {
    got_sighup.store(true);
    ++sighup_count;
  }
  errno = saved;
}

}  // namespace

void CatchHangUps() {
  struct sigaction action = {}, before = {};
  action.sa_handler = OnHangUp;
  action.sa_flags = SA_RESTART;
  ::sigaction(SIGHUP, &action, &before);
  if (before.sa_handler == SIG_DFL) ends_with_terminal.store(HasTerminal());
}

// The signal and the loss of the terminal come in either order. If they are far apart, the process
// was disowned, and the signal asks for a reload.
bool TakeReloadSignal() {
  constexpr std::chrono::seconds kTogether{2};
  const auto now = std::chrono::steady_clock::now();
  static auto signal_at = now - kTogether, terminal_at = now;
  const bool asked = got_sighup.exchange(false);
  if (asked) signal_at = now;
  if (!ends_with_terminal.load()) return asked;
  if (HasTerminal()) {
    terminal_at = now;
  } else if (now - signal_at < kTogether) {
    EndWithTerminal();
    return false;
  } else if (now - terminal_at > kTogether) {
    ends_with_terminal.store(false);
  }
  return asked;
}

uint64_t ReloadSignalCount() { return sighup_count.load(); }

void ObeySignalsAsFirstProcess() {
  if (::getpid() != 1) return;
  for (const int number : {SIGINT, SIGTERM}) {
    const auto before = ::signal(number, [](int received) { ::_exit(128 + received); });
    if (before == SIG_IGN) ::signal(number, SIG_IGN);
  }
}

void BlockSignals() {
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGINT);
  ::sigaddset(&signals, SIGTERM);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  ::signal(SIGPIPE, SIG_IGN);
  ::signal(SIGXFSZ, SIG_IGN);
}

bool SignalWithin(std::chrono::milliseconds time) {
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGINT);
  ::sigaddset(&signals, SIGTERM);
  const timespec wait = {time.count() / 1000, (time.count() % 1000) * 1'000'000};
  return ::sigtimedwait(&signals, nullptr, &wait) > 0;
}

}  // namespace kvasir
