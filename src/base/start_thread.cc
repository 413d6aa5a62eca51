#include "base/start_thread.h"

#include <system_error>
#include <utility>

namespace kvasir {

bool TryStartThread(std::function<void()> body, std::vector<std::thread>& threads) {
  try {
    threads.emplace_back(std::move(body));
  } catch (const std::system_error&) {
    return false;
  }
  return true;
}

NoSignals::~NoSignals() {
  sigset_t broken_pipe;
  ::sigemptyset(&broken_pipe);
  ::sigaddset(&broken_pipe, SIGPIPE);
  const timespec no_wait = {};
  ::sigtimedwait(&broken_pipe, nullptr, &no_wait);
  ::pthread_sigmask(SIG_SETMASK, &before_, nullptr);
}

}  // namespace kvasir
