// StreamWaker: wakes the readers of token streams from a thread of its own.
//
// Waking a thread is a system call, and the woken thread may take the caller's core. With one for
// each answer of a step, that would be most of the time in which the workers wait for the engine.
// So the engine wakes only this thread.
//
// Waking a reader and sending its bytes costs several times as much as making an event. So with many
// streams, the thread pauses after a round, and the readers get the tokens of several short steps together.
//
// Invariant: every stream that was handed over is woken, at the latest by the destructor.
// Thread: Wake by one thread. It allocates nothing once the lists have their size.
#ifndef KVASIR_ENGINE_STREAM_WAKER_H_
#define KVASIR_ENGINE_STREAM_WAKER_H_

#include <algorithm>
#include <memory>
#include <thread>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "request/request.h"

namespace kvasir {

class StreamWaker {
 public:
  static constexpr size_t kMostUnpaused = 32;  // Streams in a round.
  // From the beginning of a round to that of the next. The longest is about a frame of a screen.
  static TimeUs PauseUs(size_t stream_count) {
    return stream_count <= kMostUnpaused
               ? 0
               : std::min<TimeUs>(50 * static_cast<TimeUs>(stream_count), 20'000);
  }

  using Streams = std::vector<std::shared_ptr<TokenStream>>;

  StreamWaker() : thread_([this] { Run(); }) {}
  ~StreamWaker();
  StreamWaker(const StreamWaker&) = delete;
  StreamWaker& operator=(const StreamWaker&) = delete;

  // Moves the streams out of the list. Their Wake is called soon.
  void Wake(Streams& streams) KV_EXCLUDES(mutex_);

 private:
  void Run() KV_EXCLUDES(mutex_);

  Mutex mutex_;
  CondVar changed_;
  Streams due_ KV_GUARDED_BY(mutex_);
  bool ending_ KV_GUARDED_BY(mutex_) = false;
  std::thread thread_;  // Last, because it uses the others.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STREAM_WAKER_H_
