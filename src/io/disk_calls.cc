#include "io/disk_calls.h"

#include <chrono>
#include <cstdint>

#include "base/mutex.h"

namespace kvasir {

// The calls share it, because they may outlive their DiskCalls.
struct DiskCalls::State {
  Mutex mutex;
  CondVar ended;
  uint64_t posted_count KV_GUARDED_BY(mutex) = 0;
  uint64_t ended_count KV_GUARDED_BY(mutex) = 0;
  TimeUs progress_at KV_GUARDED_BY(mutex) = 0;
};

DiskCalls::DiskCalls(TimeUs patience_us)
    : patience_us_(patience_us), state_(std::make_shared<State>()) {}

DiskCalls::~DiskCalls() {
  if (thread_.has_value() && !Wait()) thread_->Detach();
}

void DiskCalls::Post(std::function<void()> call) {
  if (patience_us_ == 0) return call();
  MutexLock lock(state_->mutex);
  if (!thread_.has_value()) thread_.emplace();
  if (state_->posted_count == state_->ended_count) state_->progress_at = SteadyClock().Now();
  ++state_->posted_count;
  thread_->Post([state = state_, call = std::move(call)] {
    call();
    MutexLock ending(state->mutex);
    ++state->ended_count;
    state->progress_at = SteadyClock().Now();
    state->ended.NotifyAll();
  });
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
