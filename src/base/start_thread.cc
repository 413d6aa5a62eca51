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

}  // namespace kvasir
