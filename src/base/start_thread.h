// Starts a thread for callers that can go on without it. std::thread reports a refusal by an
// exception, which most of Kvasir is compiled without.
#ifndef KVASIR_BASE_START_THREAD_H_
#define KVASIR_BASE_START_THREAD_H_

#include <functional>
#include <thread>
#include <vector>

namespace kvasir {

// Adds a thread that runs `body` to `threads`. Returns false if the system refuses another thread.
[[nodiscard]] bool TryStartThread(std::function<void()> body, std::vector<std::thread>& threads);

}  // namespace kvasir

#endif  // KVASIR_BASE_START_THREAD_H_
