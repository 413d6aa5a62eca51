// JobThread: runs jobs that may block, in order, on a thread of its own that takes no signals.
// Thread: any.
#ifndef KVASIR_IO_JOB_THREAD_H_
#define KVASIR_IO_JOB_THREAD_H_

#include <functional>
#include <memory>
#include <thread>

#include "base/clock.h"

namespace kvasir {

class JobThread {
 public:
  // `upkeep`, if given, runs between the jobs, and returns the pause until its next call.
  explicit JobThread(std::function<TimeUs()> upkeep = nullptr);
  ~JobThread() { Stop(); }

  // After Stop, the job is destroyed without running.
  void Post(std::function<void()> job);
  // Waits for all posted jobs. May be called again, but not by two threads at once.
  void Stop();
  // Like Stop, but does not wait. The remaining jobs still run, so they must own what they use.
  void Detach();

  // How long the running job or upkeep has lasted; 0 if there is none.
  TimeUs busy_us() const;

 private:
  struct Queue;

  const std::shared_ptr<Queue> queue_;
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_JOB_THREAD_H_
