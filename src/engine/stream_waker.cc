#include "engine/stream_waker.h"

#include <utility>

namespace kvasir {

StreamWaker::~StreamWaker() {
  {
    const MutexLock lock(mutex_);
    ending_ = true;
  }
  changed_.NotifyOne();
  thread_.join();
}

void StreamWaker::Wake(Streams& streams) {
  {
    const MutexLock lock(mutex_);
    for (std::shared_ptr<TokenStream>& stream : streams) due_.push_back(std::move(stream));
  }
  changed_.NotifyOne();
}

void StreamWaker::Run() {
  Streams taken;
  while (true) {
    {
      const MutexLock lock(mutex_);
      while (due_.empty() && !ending_) changed_.Wait(mutex_);
      if (due_.empty()) return;
      taken.swap(due_);
    }
    const auto next =
        std::chrono::steady_clock::now() + std::chrono::microseconds(PauseUs(taken.size()));
    for (const std::shared_ptr<TokenStream>& stream : taken) stream->Wake();
    taken.clear();
    std::this_thread::sleep_until(next);
  }
}

}  // namespace kvasir
