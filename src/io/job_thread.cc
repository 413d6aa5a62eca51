#include "io/job_thread.h"

#include <pthread.h>

#include <chrono>
#include <csignal>
#include <utility>

namespace kvasir {

JobThread::JobThread(std::function<TimeUs()> upkeep) : upkeep_(std::move(upkeep)) {
  sigset_t all, before;
  ::sigfillset(&all);
  ::sigdelset(&all, SIGBUS);  // A job may read a mapped file (read_faults.h).
  ::pthread_sigmask(SIG_BLOCK, &all, &before);
  thread_ = std::thread([this] { Run(); });
  ::pthread_sigmask(SIG_SETMASK, &before, nullptr);
}

void JobThread::Post(std::function<void()> job) {
  MutexLock lock(mutex_);
  if (!stopping_) jobs_.push_back(std::move(job));
  changed_.NotifyOne();
}

void JobThread::Stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
    changed_.NotifyOne();
  }
  if (thread_.joinable()) thread_.join();
}

void JobThread::Run() {
  using std::chrono::steady_clock;
  for (steady_clock::time_point upkeep_at;;) {
    if (steady_clock::now() >= upkeep_at) {
      const std::chrono::microseconds pause(upkeep_());
      upkeep_at = steady_clock::now() + pause;
    }
    std::function<void()> job;
    {
      MutexLock lock(mutex_);
      if (jobs_.empty() && !stopping_) (void)changed_.WaitUntil(mutex_, upkeep_at);
      if (jobs_.empty() && stopping_) return;
      if (jobs_.empty()) continue;
      job = std::move(jobs_.front());
      jobs_.pop_front();
    }
    job();
  }
}

}  // namespace kvasir
