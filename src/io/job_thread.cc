#include "io/job_thread.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <deque>
#include <utility>

#include "base/mutex.h"
#include "base/start_thread.h"

namespace kvasir {

// The thread shares it, so that it can be left behind.
struct JobThread::Queue {
  void Close() {
    MutexLock lock(mutex);
    is_closed = true;
    changed.NotifyOne();
  }

  void Run(const std::function<TimeUs()>& upkeep) {
    using std::chrono::steady_clock;
    constexpr TimeUs kNoUpkeepUs = 3'600'000'000;
    for (steady_clock::time_point upkeep_at;;) {
      if (steady_clock::now() >= upkeep_at) {
        busy_since = SteadyClock().Now();
        const std::chrono::microseconds pause(upkeep ? upkeep() : kNoUpkeepUs);
        busy_since = kNever;
        upkeep_at = steady_clock::now() + pause;
      }
      std::function<void()> job;
      {
        MutexLock lock(mutex);
        if (jobs.empty() && !is_closed) (void)changed.WaitUntil(mutex, upkeep_at);
        if (jobs.empty() && is_closed) return;
        if (jobs.empty()) continue;
        job = std::move(jobs.front());
        jobs.pop_front();
      }
      busy_since = SteadyClock().Now();
      job();
      busy_since = kNever;
    }
  }

  std::atomic<TimeUs> busy_since{kNever};
  Mutex mutex;
  CondVar changed;
  std::deque<std::function<void()>> jobs KV_GUARDED_BY(mutex);
  bool is_closed KV_GUARDED_BY(mutex) = false;
};

JobThread::JobThread(std::function<TimeUs()> upkeep) : queue_(std::make_shared<Queue>()) {
  const NoSignals no_signals(
      /*except_sigbus=*/true);  // A job may read a mapped file (read_faults.h).
  thread_ = std::thread([queue = queue_, upkeep = std::move(upkeep)] { queue->Run(upkeep); });
}

void JobThread::Post(std::function<void()> job) {
  MutexLock lock(queue_->mutex);
  if (!queue_->is_closed) queue_->jobs.push_back(std::move(job));
  queue_->changed.NotifyOne();
}

void JobThread::Stop() {
  queue_->Close();
  if (thread_.joinable()) thread_.join();
}

TimeUs JobThread::busy_us() const {
  const TimeUs now = SteadyClock().Now();
  return now - std::min(now, queue_->busy_since.load());
}

void JobThread::Detach() {
  queue_->Close();
  thread_.detach();
}

}  // namespace kvasir
