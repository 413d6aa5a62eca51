#include "io/disk_calls.h"

#include <pthread.h>

#include <chrono>
#include <csignal>
#include <cstdint>
#include <deque>
#include <thread>

#include "base/mutex.h"

namespace kvasir {

// The thread shares it, so that it can be left behind.
struct DiskCalls::State {
  // Returns null if the thread is to end.
  std::function<void()> TakeCall() {
    MutexLock lock(mutex);
    while (calls.empty() && !is_closed) posted.Wait(mutex);
    if (calls.empty()) return nullptr;
    std::function<void()> call = std::move(calls.front());
    calls.pop_front();
    return call;
  }

  void Work() {
    sigset_t all;
    ::sigfillset(&all);
    ::pthread_sigmask(SIG_BLOCK, &all, nullptr);
    while (const std::function<void()> call = TakeCall()) {
      call();
      MutexLock lock(mutex);
      ++ended_count;
      progress_at = SteadyClock().Now();
      ended.NotifyAll();
    }
  }

  Mutex mutex;
  CondVar posted;
  CondVar ended;
  std::deque<std::function<void()>> calls KV_GUARDED_BY(mutex);
  uint64_t posted_count KV_GUARDED_BY(mutex) = 0;
  uint64_t ended_count KV_GUARDED_BY(mutex) = 0;
  TimeUs progress_at KV_GUARDED_BY(mutex) = 0;
  bool is_closed KV_GUARDED_BY(mutex) = false;
  std::thread thread;  // The first Post starts it.
};

DiskCalls::DiskCalls(TimeUs patience_us)
    : patience_us_(patience_us), state_(std::make_shared<State>()) {}

DiskCalls::~DiskCalls() {
  if (!state_->thread.joinable()) return;
  {
    MutexLock lock(state_->mutex);
    state_->is_closed = true;
    state_->posted.NotifyOne();
  }
  if (Wait()) {
    state_->thread.join();
  } else {
    state_->thread.detach();
  }
}

void DiskCalls::Post(std::function<void()> call) {
  if (patience_us_ == 0) return call();
  MutexLock lock(state_->mutex);
  if (state_->posted_count == 0) state_->thread = std::thread([state = state_] { state->Work(); });
  if (state_->posted_count == state_->ended_count) state_->progress_at = SteadyClock().Now();
  ++state_->posted_count;
  state_->calls.push_back(std::move(call));
  state_->posted.NotifyOne();
}

bool DiskCalls::Wait() const {
  MutexLock lock(state_->mutex);
  for (const uint64_t count = state_->posted_count; state_->ended_count < count;) {
    const std::chrono::microseconds left(state_->progress_at + patience_us_ - SteadyClock().Now());
    if (left.count() <= 0) return false;
    (void)state_->ended.WaitUntil(state_->mutex, std::chrono::steady_clock::now() + left);
  }
  return true;
}

void DiskCalls::Finish() const {
  MutexLock lock(state_->mutex);
  while (state_->ended_count < state_->posted_count) state_->ended.Wait(state_->mutex);
}

void DiskCalls::NoteProgress() {
  MutexLock lock(state_->mutex);
  state_->progress_at = SteadyClock().Now();
}

TimeUs DiskCalls::silence_us() const {
  MutexLock lock(state_->mutex);
  if (state_->ended_count == state_->posted_count) return 0;
  return SteadyClock().Now() - state_->progress_at;
}

}  // namespace kvasir
