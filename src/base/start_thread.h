// What the start of a thread needs beyond std::thread.
#ifndef KVASIR_BASE_START_THREAD_H_
#define KVASIR_BASE_START_THREAD_H_

#include <csignal>
#include <functional>
#include <thread>
#include <vector>

namespace kvasir {

// Adds a thread that runs `body` to `threads`. Returns false if the system refuses another thread.
// std::thread reports that by an exception, which most of Kvasir is compiled without.
[[nodiscard]] bool TryStartThread(std::function<void()> body, std::vector<std::thread>& threads);

// While it lives, this thread takes no signals. Threads that it starts meanwhile never take any, so
// they leave SIGTERM to the thread that waits for it.
class NoSignals {
 public:
  explicit NoSignals(bool except_sigbus = false) {
    sigset_t all;
    ::sigfillset(&all);
    if (except_sigbus) ::sigdelset(&all, SIGBUS);
    ::pthread_sigmask(SIG_BLOCK, &all, &before_);
  }
  // Discards the SIGPIPE of any write that has failed meanwhile. It would end the process now.
  ~NoSignals();

 private:
  sigset_t before_;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_START_THREAD_H_
