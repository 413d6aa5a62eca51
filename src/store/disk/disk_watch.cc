#include "store/disk/disk_watch.h"

#include <algorithm>

namespace kvasir {
namespace {

// No count of turns raises this to zero, so CountTurn need not ask whether a thread rests.
constexpr int64_t kTurnsAtRest = INT64_MIN;

// The steps are in all parts of the store, and other threads use those parts too.
thread_local std::atomic<int64_t>* own_step_turns = nullptr;

}  // namespace

DiskWatch::Thread::Thread(DiskWatch& watch) : watch_(watch), step_turns_(kTurnsAtRest) {
  own_step_turns = &step_turns_;
  MutexLock lock(watch_.mutex_);
  watch_.step_turns_.push_back(&step_turns_);
}

DiskWatch::Thread::~Thread() {
  own_step_turns = nullptr;
  MutexLock lock(watch_.mutex_);
  std::erase(watch_.step_turns_, &step_turns_);
}

void DiskWatch::BeginStep() {
  if (own_step_turns != nullptr) own_step_turns->store(0);
}

void DiskWatch::Rest() {
  if (own_step_turns != nullptr) own_step_turns->store(kTurnsAtRest);
}

void DiskWatch::CountTurn() {
  MutexLock lock(mutex_);
  for (std::atomic<int64_t>* turns : step_turns_) turns->fetch_add(1);
}

bool DiskWatch::hangs() const {
  MutexLock lock(mutex_);
  return std::ranges::any_of(step_turns_,
                             [](const auto* turns) { return turns->load() >= kHangTurns; });
}

}  // namespace kvasir
