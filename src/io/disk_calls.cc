#include "io/disk_calls.h"

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <set>

#include "base/mutex.h"

namespace kvasir {

// The calls share it, because they may outlive their DiskCalls.
struct DiskCalls::State {
  Mutex mutex;
  CondVar ended;
  uint64_t posted_count KV_GUARDED_BY(mutex) = 0;
  uint64_t ended_count KV_GUARDED_BY(mutex) = 0;
  TimeUs progress_at KV_GUARDED_BY(mutex) = 0;
  std::multiset<TimeUs> begun_here_at KV_GUARDED_BY(mutex);  // The calls of RunHere.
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

void DiskCalls::RunHere(const std::function<void()>& call) {
  const TimeUs begun_at = SteadyClock().Now();
  {
    MutexLock lock(state_->mutex);
    state_->begun_here_at.insert(begun_at);
  }
  call();
  MutexLock lock(state_->mutex);
  state_->begun_here_at.extract(begun_at);
}

void DiskCalls::NoteProgress() {
  MutexLock lock(state_->mutex);
  state_->progress_at = SteadyClock().Now();
}

TimeUs DiskCalls::silence_us() const {
  MutexLock lock(state_->mutex);
  const TimeUs now = SteadyClock().Now();
  TimeUs silent_since = state_->ended_count == state_->posted_count ? now : state_->progress_at;
  if (!state_->begun_here_at.empty())
    silent_since = std::min(silent_since, *state_->begun_here_at.begin());
  return now - silent_since;
}

}  // namespace kvasir
