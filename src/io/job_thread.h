// JobThread: runs jobs that may block, in order, on a thread of its own that takes no signals.
// Thread: any.
#ifndef KVASIR_IO_JOB_THREAD_H_
#define KVASIR_IO_JOB_THREAD_H_

#include <deque>
#include <functional>
#include <thread>

#include "base/clock.h"
#include "base/mutex.h"

namespace kvasir {

class JobThread {
 public:
  // `upkeep` runs between the jobs, and returns the pause until its next call.
  explicit JobThread(std::function<TimeUs()> upkeep);
  ~JobThread() { Stop(); }

  // After Stop, the job is destroyed without running.
  void Post(std::function<void()> job) KV_EXCLUDES(mutex_);
  // Waits for all posted jobs. May be called again, but not by two threads at once.
  void Stop() KV_EXCLUDES(mutex_);

 private:
  void Run() KV_EXCLUDES(mutex_);

  const std::function<TimeUs()> upkeep_;
  Mutex mutex_;
  CondVar changed_;
  std::deque<std::function<void()>> jobs_ KV_GUARDED_BY(mutex_);
  bool stopping_ KV_GUARDED_BY(mutex_) = false;
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_JOB_THREAD_H_
